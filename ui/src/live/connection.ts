// The page's one stream of changes. It reconnects until the page is closed.

import { batch } from "@preact/signals";
import { ApiError, request } from "@/api/client";
import { jsonLines, pause } from "@/api/lines";
import type {
  ClusterNode,
  ServiceRow,
  TaskRow,
  WatchChanged,
  WatchRows,
  WatchStatus,
  WatchSynced,
} from "@/api/wire";
import { loadAccount } from "@/session/session";
import { reportChange } from "./changes";
import { Replica } from "./replica";
import { leaderId, link, managerId, nodesById, servicesById, tasksById } from "./store";

// The server sends a status every 5 s. A manager that lost power closes no connection.
const SILENCE_MS_MAX = 12_000;
const RETRY_MS = { first: 250, max: 3000 };
const PUBLISH_MS_MIN = 50;
const FRAME_MS_MAX = 100;
// A browser has six connections to a host, which tabs in the background must not use up.
const HIDDEN_MS_MAX = 10_000;

const replicas = {
  node: new Replica<ClusterNode>(),
  service: new Replica<ServiceRow>(),
  task: new Replica<TaskRow>(),
};

type Message = WatchRows | WatchSynced | WatchChanged | WatchStatus;

let publishedAt = 0;
let publishing: number | undefined;

function publish(): void {
  clearTimeout(publishing);
  publishing = undefined;
  publishedAt = performance.now();
  batch(() => {
    nodesById.value = replicas.node.takeChanged() ?? nodesById.value;
    servicesById.value = replicas.service.takeChanged() ?? servicesById.value;
    tasksById.value = replicas.task.takeChanged() ?? tasksById.value;
  });
}

function publishSoon(): void {
  if (publishing !== undefined) return;
  publishing = setTimeout(publish, publishedAt + PUBLISH_MS_MIN - performance.now());
}

/** Shows the first services before the tasks are read, which would delay the frame. */
async function paintServices(): Promise<void> {
  publish();
  await new Promise((resolve) => {
    requestAnimationFrame(() => setTimeout(resolve));
    setTimeout(resolve, FRAME_MS_MAX); // A hidden tab has no frames.
  });
}

function handle(message: Message): void {
  switch (message.Kind) {
    case "status":
      link.value = message.Quorum ? "live" : "no-quorum";
      managerId.value = message.Node;
      leaderId.value = message.Leader;
      break;
    case "changed":
      reportChange(message.Of);
      break;
    case "synced":
      replicas[message.Of]?.endSnapshot();
      break;
    default:
      // A manager of a later version may send kinds that this page does not know.
      replicas[message.Kind]?.apply(message.Put as never[], message.Remove);
  }
}

/** Reads one stream to its end, and returns whether it delivered anything. */
async function follow(isRepeat: boolean): Promise<boolean> {
  const stop = new AbortController();
  let watchdog = setTimeout(() => stop.abort(), SILENCE_MS_MAX);
  let visibleAt = performance.now();
  let hasData = false;
  try {
    const response = await request("GET", "/watch/v1", { signal: stop.signal });
    for (const replica of Object.values(replicas)) replica.beginSnapshot();
    if (isRepeat) {
      // The rights may have changed, and so may anything else while there was no stream.
      loadAccount();
      reportChange();
    }
    for await (const messages of jsonLines<Message>(response)) {
      hasData = true;
      clearTimeout(watchdog);
      watchdog = setTimeout(() => stop.abort(), SILENCE_MS_MAX);
      batch(() => messages.forEach(handle));
      const hasServices = messages.some((m) => m.Kind === "synced" && m.Of === "service");
      if (hasServices && !isRepeat) await paintServices();
      else publishSoon();
      if (!document.hidden) visibleAt = performance.now();
      else if (performance.now() - visibleAt > HIDDEN_MS_MAX) break;
    }
  } catch (error) {
    // The server also cuts a stream whose rights have changed, so only the next attempt counts.
    const status = error instanceof ApiError ? error.status : 0;
    if (status === 403) loadAccount();
    if (!hasData || stop.signal.aborted) link.value = status === 503 ? "no-quorum" : "lost";
  } finally {
    clearTimeout(watchdog);
    stop.abort();
  }
  return hasData;
}

async function untilVisible(): Promise<void> {
  while (document.hidden) {
    await new Promise((wake) =>
      document.addEventListener("visibilitychange", wake, { once: true }),
    );
  }
}

export async function stayConnected(signal: AbortSignal): Promise<void> {
  let delayMs = RETRY_MS.first;
  for (let isRepeat = false; !signal.aborted; isRepeat = true) {
    const hadData = await follow(isRepeat);
    delayMs = hadData ? RETRY_MS.first : Math.min(2 * delayMs, RETRY_MS.max);
    await pause(delayMs, signal);
    await untilVisible();
  }
}
