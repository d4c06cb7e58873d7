// Reads the audit log, and keeps following it.

import { useEffect, useState } from "preact/hooks";
import { ApiError, request } from "@/api/client";
import { jsonLines, pause } from "@/api/lines";
import type { AuditRecord } from "@/api/wire";
import { messageOf } from "@/lib/format";
import { type Line, RecordList } from "./records";

const RETRY_MS = 3000;
const PUBLISH_MS_MIN = 200;

export interface Selection {
  seconds: number;
  user: string;
  result: string;
}

export interface Log {
  /** Undefined until the stored records have been read. */
  records?: AuditRecord[];
  isTruncated?: boolean;
  warnings?: string[];
  error?: string;
}

async function read(selection: Selection, signal: AbortSignal, publish: (log: Log) => void) {
  const { seconds, user, result } = selection;
  const since = seconds ? Math.floor(Date.now() / 1000 - seconds) : undefined;
  const response = await request("GET", "/audit/v1", {
    signal,
    query: { since, user, follow: true },
  });
  const list = new RecordList((record) => !result || record.Result === result);
  for await (const lines of jsonLines<Line>(response)) {
    if (!lines.length) continue;
    for (const line of lines) list.add(line);
    const records = list.trimmed();
    if (!list.isCurrent) continue;
    const warnings = [...list.notes, ...list.warnings];
    publish({ records, isTruncated: list.isTruncated, warnings });
    await pause(PUBLISH_MS_MIN, signal);
  }
  throw new ApiError(0, list.warnings.at(-1) ?? "The manager has ended the stream.");
}

// The back button shows the last list at once, and so can restore its scroll position.
let last: { key: string; log: Log } | undefined;

export function useAuditLog(selection: Selection): Log {
  const key = JSON.stringify(selection);
  const [state, setState] = useState(last);
  useEffect(() => {
    const stop = new AbortController();
    const publish = (log: Log) => {
      if (stop.signal.aborted) return;
      last = { key, log };
      setState(last);
    };
    (async () => {
      while (!stop.signal.aborted) {
        const error = await read(JSON.parse(key), stop.signal, publish).catch((error) => error);
        const isFinal = error instanceof ApiError && !error.isTemporary;
        publish({ ...(last?.key === key && !isFinal && last.log), error: messageOf(error) });
        if (isFinal) return;
        await pause(RETRY_MS, stop.signal);
      }
    })();
    return () => stop.abort();
  }, [key]);
  return state?.key === key ? state.log : {};
}
