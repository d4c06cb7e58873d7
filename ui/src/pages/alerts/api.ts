// The paths of /alerts/v1. Times are in RFC 3339, and empty if there is none.

import type { Alert } from "@/api/wire";

export const ALERTS = "/alerts/v1/alerts";
export const CHANNELS = "/alerts/v1/channels";
export const SILENCES = "/alerts/v1/silences";
export const SETTINGS = "/alerts/v1/settings";

/** Silences end, and a manager without a quorum raises alerts, without a change in the stream. */
export const POLL = { on: ["alert"], everyMs: 10_000 };

export function toneOf(alert: Alert): "warn" | "bad" {
  return alert.Severity === "critical" ? "bad" : "warn";
}
