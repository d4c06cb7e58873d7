import { useEffect, useState } from "preact/hooks";
import { ApiError, request } from "@/api/client";
import { chunksOf, pause } from "@/api/lines";
import { messageOf } from "@/lib/format";
import { LINES_MAX, merged, newerThan } from "./buffer";
import { type LogLine, logParser } from "./parse";
import { buildQuery, isNarrowed, matches, type Selection, TAIL_LINES } from "./query";

const TYPING_MS = 300;
const PUBLISH_MS = 100;
const RETRY_MS = { first: 2000, max: 30_000 };

export interface Log {
  lines: readonly LogLine[];
  isOpen?: boolean;
  error?: string;
}

async function follow(
  path: string,
  selection: Selection,
  signal: AbortSignal,
  show: (log: Log) => void,
) {
  let log: Log = { lines: [] };
  let waiting: LogLine[] = [];
  const publish = (change?: Partial<Log>) => {
    log = { ...log, lines: merged(log.lines, waiting), ...change };
    waiting = [];
    if (!signal.aborted) show(log);
  };
  const timer = setInterval(() => waiting.length && publish(), PUBLISH_MS);
  signal.addEventListener("abort", () => clearInterval(timer));
  // Each request is audited, so a log that has ended is asked for less and less often.
  for (
    let delayMs = RETRY_MS.first;
    !signal.aborted;
    delayMs = Math.min(2 * delayMs, RETRY_MS.max)
  ) {
    const isNew = newerThan(log.lines);
    try {
      // A route that cannot search has to send all lines.
      const wanted = selection.search && !selection.isKept ? "all" : LINES_MAX;
      const tail = isNarrowed(selection) ? wanted : TAIL_LINES;
      const query = { ...buildQuery(selection), follow: !selection.until, tail };
      const response = await request("GET", path, { query, signal });
      const parse = logParser(!response.headers.get("Content-Type")?.includes("raw-stream"));
      publish({ isOpen: true, error: undefined });
      for await (const chunk of chunksOf(response)) {
        for (const line of parse(chunk)) {
          if (!line.time) publish({ error: line.text });
          else if (isNew(line) && matches(selection, line)) {
            waiting.push(line);
            delayMs = RETRY_MS.first;
          }
        }
        // Timers are slow in a tab in the background.
        if (waiting.length > LINES_MAX) publish();
      }
      publish({ isOpen: false });
      if (selection.until) return;
    } catch (error) {
      publish({ isOpen: false, error: messageOf(error) });
      if (error instanceof ApiError && !error.isTemporary) return;
    }
    await pause(delayMs, signal);
  }
}

/** Follows a log for as long as the component is shown, and reconnects without repeating lines. */
export function useLog(path: string, selection: Selection): Log {
  const [log, setLog] = useState<Log>({ lines: [] });
  useEffect(() => {
    const stop = new AbortController();
    const start = () => follow(path, selection, stop.signal, setLog);
    const timer = setTimeout(start, selection.search ? TYPING_MS : 0);
    setLog({ lines: [] });
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [path, JSON.stringify(selection)]);
  return log;
}

/** Reads all lines of a selection as a file. `warnings` say what is missing from it. */
export async function readWhole(
  path: string,
  selection: Selection,
  format: (line: LogLine) => string,
) {
  const response = await request("GET", path, { query: buildQuery(selection) });
  const parse = logParser(!response.headers.get("Content-Type")?.includes("raw-stream"));
  const parts: Blob[] = [];
  const warnings: string[] = [];
  for await (const chunk of chunksOf(response)) {
    const lines = parse(chunk);
    warnings.push(...lines.filter((line) => !line.time).map((line) => line.text));
    parts.push(new Blob(lines.filter((line) => line.time && matches(selection, line)).map(format)));
  }
  return { file: new Blob(parts, { type: "text/plain" }), warnings };
}
