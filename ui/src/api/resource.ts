// Data that a page reads with a request, and reads again when the cluster reports a change.

import { useEffect, useMemo, useReducer } from "preact/hooks";
import { messageOf } from "@/lib/format";
import { changeCount } from "@/live/changes";
import { ApiError, isAbsence, type Query, request, withQuery } from "./client";

const CACHED_MAX = 50;
const REFRESH_MS_MIN = 250;
const RETRY_MS = 3000;

export interface Resource<T> {
  /** The last response. It stays while a newer one is on its way or the manager is unreachable. */
  data?: T;
  error?: string;
  /** The nodes that are missing from a list that was requested with `node=*`. */
  unreachable: string[];
  reload(): void;
}

interface Options {
  query?: Query;
  /** The kinds of objects whose changes outdate the data, such as `secret`. */
  on?: readonly string[];
  /** Any other value whose change outdates the data. */
  version?: string | number;
  /** For data that changes without an event. */
  everyMs?: number;
  /** False for data that is wrong when it is old. */
  isCached?: boolean;
  /** The data is null, and there is no error, if the manager says that there is no such thing. */
  isOptional?: boolean;
}

// The back button shows a page at once from here, and so can restore its scroll position.
const cache = new Map<string, unknown>();

/** Reads one URL, with at most one request in flight however often it is asked to. */
class Loader {
  data: unknown;
  error: string | undefined;
  unreachable: string[] = [];
  private readonly stopped = new AbortController();
  private timer: number | undefined;
  private isBusy = false;
  private isOutdated = false;

  constructor(
    private readonly url: string | undefined,
    private readonly everyMs: number | undefined,
    isCached: boolean,
    private readonly isOptional: boolean,
    private readonly changed: () => void,
  ) {
    this.data = url && isCached ? cache.get(url) : undefined;
  }

  refresh = async (): Promise<void> => {
    if (!this.url || this.stopped.signal.aborted) return;
    this.isOutdated = this.isBusy;
    if (this.isBusy) return;
    this.isBusy = true;
    clearTimeout(this.timer);
    const nextMs = await this.load(this.url);
    if (this.stopped.signal.aborted) return;
    this.changed();
    this.timer = setTimeout(() => {
      this.isBusy = false;
      if (this.isOutdated) this.refresh();
      else if (nextMs) this.timer = setTimeout(this.refresh, nextMs);
    }, REFRESH_MS_MIN);
  };

  stop = (): void => {
    this.stopped.abort();
    clearTimeout(this.timer);
  };

  /** Returns the time until the next request, if there is to be one. */
  private async load(url: string): Promise<number | undefined> {
    try {
      const response = await request("GET", url, { signal: this.stopped.signal });
      this.data = await response.json();
      this.unreachable = response.headers.get("Swarm-Unreachable-Nodes")?.match(/\w+/g) ?? [];
      this.error = undefined;
      cache.delete(url);
      cache.set(url, this.data);
      for (const oldest of [...cache.keys()].slice(0, -CACHED_MAX)) cache.delete(oldest);
    } catch (error) {
      if (this.isOptional && isAbsence(error)) {
        [this.data, this.error] = [null, undefined];
        cache.delete(url);
        return this.everyMs;
      }
      this.error = messageOf(error);
      if (error instanceof ApiError && error.isTemporary) return RETRY_MS;
      if (this.stopped.signal.aborted) return undefined;
      this.data = undefined;
      cache.delete(url);
    }
    return this.everyMs;
  }
}

/** Reads `path`, or nothing if that is undefined. Any action of the user also reloads it. */
export function useResource<T>(path: string | undefined, options: Options = {}): Resource<T> {
  const { query, on = [], version, everyMs, isCached = true, isOptional = false } = options;
  const url = path && withQuery(path, query);
  const [, render] = useReducer<number, void>((count) => count + 1, 0);
  const loader = useMemo(
    () => new Loader(url, everyMs, isCached, isOptional, render),
    [url, everyMs, isCached, isOptional],
  );
  const cause = `${changeCount(on)} ${version}`;
  useEffect(() => loader.stop, [loader]);
  useEffect(() => void (cause && loader.refresh()), [loader, cause]);
  const { data, error, unreachable } = loader;
  return { data: data as T | undefined, error, unreachable, reload: loader.refresh };
}
