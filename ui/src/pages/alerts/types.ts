// The JSON of /alerts/v1. Times are in RFC 3339, and empty if there is none.

export const ALERTS = "/alerts/v1/alerts";
export const CHANNELS = "/alerts/v1/channels";
export const SILENCES = "/alerts/v1/silences";
export const SETTINGS = "/alerts/v1/settings";

/** Silences end, and a manager without a quorum raises alerts, without a change in the stream. */
export const POLL = { on: ["alert"], everyMs: 10_000 };

export interface Alert {
  ID: string;
  Rule: string;
  Severity: "warning" | "critical";
  /** Such as `node/w1` or `service/web`. */
  Object: string;
  Collection: string;
  Summary: string;
  Affects: string;
  Advice: string;
  Since: string;
  ResolvedAt: string;
  SilencedUntil: string;
  /** The first failed task, whose log may have the cause. */
  TaskID?: string;
}

export interface Channel {
  ID: string;
  Name: string;
  Kind: string;
  Collection: string;
  Pending: number;
  LastSentAt: string;
  LastError: string;
  Logs?: boolean;
  Author: string;
}

export interface Silence {
  Object: string;
  Collection: string;
  Until: string;
  Author: string;
}

export interface Settings {
  Heartbeat: string;
  HeartbeatError: string;
  AllowedTargets: string[];
}

export function toneOf(alert: Alert): "warn" | "bad" {
  return alert.Severity === "critical" ? "bad" : "warn";
}
