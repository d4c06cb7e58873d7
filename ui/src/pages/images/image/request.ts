// The scan of one image. The request is a POST, since the first one makes the manager read it.

import { signal } from "@preact/signals";
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, post } from "@/api/client";
import { pause } from "@/api/lines";
import type { ImageScan } from "@/api/wire";
import { messageOf } from "@/lib/format";
import { changeCount } from "@/live/changes";
import { hasHost } from "../names";
import { SCANS } from "../scanning/api";

const REPEAT_MS_MIN = 1000;
const RETRY_MS = 5000;

const allowed = signal<readonly string[]>([]);

export function allowFetching(name: string): void {
  allowed.value = [...allowed.value, name];
}

/** A link alone must not make the manager contact another registry. */
export function mayScan(name: string): boolean {
  return !hasHost(name) || allowed.value.includes(name);
}

interface State {
  data?: ImageScan;
  error?: string;
}

// The back button shows the last scan at once, and so can restore its scroll position.
let last: { name: string; data: ImageScan } | undefined;

/** Changes by others repeat only the scan of a stored image, which the manager has read already. */
export function useScan(name: string, isStored: boolean): State {
  const [state, setState] = useState<State>({ data: last?.name === name ? last.data : undefined });
  const [attempt, setAttempt] = useState(0);
  const [isBusy, setBusy] = useState(false);
  const stop = useRef(new AbortController()).current;
  const [own, all] = [changeCount([]), changeCount(["image"])];
  const seen = useRef<{ own: number; all: number; attempt: number } | undefined>(undefined);
  const isOutdated =
    seen.current?.own !== own ||
    seen.current.attempt !== attempt ||
    (isStored && seen.current.all !== all);
  const isDue = mayScan(name) && isOutdated && !isBusy;

  async function load() {
    let waitMs = REPEAT_MS_MIN;
    try {
      const data = await post<ImageScan>(`${SCANS}/scan`, undefined, {
        query: { name },
        signal: stop.signal,
      });
      last = { name, data };
      setState({ data });
    } catch (error) {
      const isTemporary = error instanceof ApiError && error.isTemporary;
      setState(({ data }) => ({ data: isTemporary ? data : undefined, error: messageOf(error) }));
      if (isTemporary && isStored) {
        waitMs = RETRY_MS;
        setAttempt((count) => count + 1);
      }
    }
    await pause(waitMs, stop.signal);
    setBusy(false);
  }

  useEffect(() => () => stop.abort(), [stop]);
  useEffect(() => {
    if (!isDue) return;
    seen.current = { own, all, attempt };
    setBusy(true);
    load();
  });
  return state;
}
