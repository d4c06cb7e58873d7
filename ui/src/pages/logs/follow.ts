import { useEffect, useState } from "preact/hooks";
import { ApiError, request } from "@/api/client";
import { chunksOf, pause } from "@/api/lines";
import { messageOf } from "@/lib/format";
import { LINES_MAX, merged, newerThan } from "./buffer";
import { type LogLine, logParser } from "./parse";

const TAIL_LINES = 500;
const PUBLISH_MS = 100;
const RETRY_MS = { first: 2000, max: 30_000 };

export interface Log {
  lines: readonly LogLine[];
  isOpen?: boolean;
  error?: string;
}

async function follow(
  path: string,
  node: string | undefined,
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
    const flags = { follow: true, stdout: true, stderr: true, timestamps: true, details: true };
    try {
      const query = { ...flags, tail: TAIL_LINES, node };
      const response = await request("GET", path, { query, signal });
      const parse = logParser(!response.headers.get("Content-Type")?.includes("raw-stream"));
      publish({ isOpen: true, error: undefined });
      for await (const chunk of chunksOf(response)) {
        for (const line of parse(chunk)) {
          if (!line.time) publish({ error: line.text });
          else if (isNew(line)) {
            waiting.push(line);
            delayMs = RETRY_MS.first;
          }
        }
        // Timers are slow in a tab in the background.
        if (waiting.length > LINES_MAX) publish();
      }
      publish({ isOpen: false });
    } catch (error) {
      publish({ isOpen: false, error: messageOf(error) });
      if (error instanceof ApiError && !error.isTemporary) return;
    }
    await pause(delayMs, signal);
  }
}

/** Follows a log for as long as the component is shown, and reconnects without repeating lines. */
export function useLog(path: string, node: string | undefined): Log {
  const [log, setLog] = useState<Log>({ lines: [] });
  useEffect(() => {
    const stop = new AbortController();
    follow(path, node, stop.signal, setLog);
    return () => stop.abort();
  }, [path, node]);
  return log;
}
