// The records of the audit log, and how a stream of them becomes a list. Pure.

import type { AuditNotice, AuditRecord } from "@/api/wire";
import type { Tone } from "@/components/Badge";

export const RECORDS_MAX = 10_000;

export type Line = AuditRecord | AuditNotice;

const TONES: Record<string, Tone> = { ok: "good", running: "busy", denied: "bad", failed: "bad" };

export const toneOf = ({ Result }: AuditRecord): Tone => TONES[Result] ?? "warn";
export const objectOf = ({ Object: name, ObjectID }: AuditRecord) => name || ObjectID || "";

export function detailsOf({ Details = {}, Reason }: AuditRecord): string {
  const pairs = Object.entries(Details).map(([name, value]) => `${name}=${value}`);
  return [...pairs, Reason].filter(Boolean).join(" ");
}

/** The newest records that pass a test. The result of a request replaces its start. */
export class RecordList {
  isCurrent = false;
  isTruncated = false;
  warnings: string[] = [];
  notes: string[] = [];
  private readonly byId = new Map<string, AuditRecord>();

  constructor(private readonly isWanted: (record: AuditRecord) => boolean) {}

  add(line: Line): void {
    if (!("Action" in line)) {
      this.isCurrent ||= Boolean(line.IsCurrent);
      if (line.Warning) this.warnings = [...this.warnings.slice(-2), line.Warning];
      if (line.Note) this.notes = [...this.notes, line.Note];
      return;
    }
    const key = keyOf(line);
    this.byId.delete(key);
    if (this.isWanted(line)) this.byId.set(key, line);
  }

  /** Drops what is beyond the limit, and returns the rest with the newest first. */
  trimmed(): AuditRecord[] {
    for (const key of this.byId.keys()) {
      if (this.byId.size <= RECORDS_MAX) break;
      this.byId.delete(key);
      this.isTruncated = true;
    }
    return [...this.byId.values()].reverse();
  }
}

/** The records that the log writes about itself belong to no request. */
export function keyOf({ ID, Time, Node }: AuditRecord): string {
  return ID || `${Node} ${Time}`;
}
