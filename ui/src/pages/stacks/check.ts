import { useEffect, useState } from "preact/hooks";
import { ApiError, post } from "@/api/client";
import { pause } from "@/api/lines";
import type { Converted, Problem } from "@/api/wire";
import { messageOf } from "@/lib/format";
import { path } from "@/router/match";
import { conversionRequest, type Draft } from "./draft";

const TYPING_PAUSE_MS = 500;
const BUSY_ATTEMPTS_MAX = 10;

export interface Findings {
  /** The draft that they are about. */
  draft?: Draft;
  problems: Problem[];
  warnings: Problem[];
}

/** Has the server read a draft. It reads only a few at a time, so this waits for its turn. */
export async function convert(
  draft: Draft,
  ResolveImages: boolean,
  signal = new AbortController().signal,
) {
  const body = { ...conversionRequest(draft), ResolveImages };
  for (let attempt = 1; ; attempt++) {
    try {
      return await post<Converted>(path`/stacks/v1/${draft.name || "stack"}/convert`, body, {
        query: { collection: draft.collection },
        signal,
      });
    } catch (error) {
      const isBusy = error instanceof ApiError && error.status === 429;
      if (!isBusy || attempt === BUSY_ATTEMPTS_MAX) throw error;
      await pause(TYPING_PAUSE_MS * attempt, signal);
    }
  }
}

/** Checks a draft whenever the user stops typing. The setter is for what a dry run finds. */
export function useFindings(draft: Draft): [Findings, (findings: Findings) => void] {
  const [findings, setFindings] = useState<Findings>({ problems: [], warnings: [] });
  useEffect(() => {
    const stop = new AbortController();
    const show = (problems: Problem[], warnings: Problem[] = []) => {
      if (stop.signal.aborted) return;
      setFindings((old) => (old.draft === draft ? old : { draft, problems, warnings }));
    };
    const timer = setTimeout(() => {
      if (!draft.compose.trim()) return show([]);
      convert(draft, false, stop.signal).then(
        (found) => show(found.Problems, found.Warnings),
        (error) => show([{ File: "", Line: 0, Column: 0, Message: messageOf(error) }]),
      );
    }, TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [draft]);
  return [findings, setFindings];
}
