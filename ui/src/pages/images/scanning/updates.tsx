// The actions that bring new advisories.

import { signal } from "@preact/signals";
import { post } from "@/api/client";
import type { DatabaseStatus } from "@/api/wire";
import { openAction } from "@/components/action";
import { filledIn } from "@/components/initial";
import { Notice } from "@/components/Notice";
import { cli, flag } from "@/lib/command";
import { changedValues, ifGiven, listChange } from "@/lib/edits";
import { plural } from "@/lib/format";
import { lines } from "@/lib/pairs";
import { durationText, parseDuration } from "@/lib/units";
import { SCANS } from "./api";

const REPLACES = "An update replaces all advisories. If it fails, the present ones stay.";

function outcome(before: DatabaseStatus, after: DatabaseStatus) {
  const text = `Imported ${plural(after.Advisories, "advisory", "advisories")}.`;
  const { removed } = listChange(Object.keys(before.Ecosystems), Object.keys(after.Ecosystems));
  if (!removed.length) return text;
  return (
    <Notice tone="warn" title={text}>
      No longer covered: {removed.join(", ")}. Give all archives to one update.
    </Notice>
  );
}

export function downloadNow(database: DatabaseStatus): void {
  openAction({
    title: "Download advisories",
    verb: "Download",
    description: `The manager downloads ${plural(database.URLs.length, "archive")}, which can take minutes. ${REPLACES}`,
    command: () => cli("vulndb update"),
    run: async () => outcome(database, await post<DatabaseStatus>(`${SCANS}/database/download`)),
  });
}

export function upload(database: DatabaseStatus): void {
  const files = signal<File[]>([]);
  openAction({
    title: "Upload advisories",
    verb: "Upload",
    description: `For clusters without internet: choose OSV’s zip archives, or single JSON files. ${REPLACES}`,
    preview: () => (
      <label class="field">
        <span class="caption">Files</span>
        <input
          type="file"
          multiple
          required
          onChange={(event) => (files.value = [...(event.currentTarget.files ?? [])])}
        />
      </label>
    ),
    command: () =>
      cli(
        "vulndb update",
        flag("file", files.value.length ? files.value.map(({ name }) => name) : "FILE"),
      ),
    run: async () => {
      const query = new URLSearchParams(
        files.value.flatMap(({ name, size }) => [
          ["name", name],
          ["size", String(size)],
        ]),
      );
      return outcome(
        database,
        await post<DatabaseStatus>(`${SCANS}/database/upload?${query}`, new Blob(files.value)),
      );
    },
  });
}

export function schedule({ IntervalSeconds, URLs }: DatabaseStatus): void {
  const before = {
    every: IntervalSeconds ? durationText(IntervalSeconds) : "",
    urls: URLs.join("\n"),
  };
  openAction({
    title: "Scheduled downloads",
    verb: "Save",
    wide: true,
    fields: filledIn(
      {
        every: { label: "Download every", placeholder: "Never; for example 24h" },
        urls: {
          label: "Archives",
          kind: "lines",
          hint: "One URL on each line. Without any, those of OSV.",
        },
      },
      before,
    ),
    command: (values) => {
      const urls = ifGiven(changedValues(before, values).urls, (text) =>
        lines(text.trim() || "default"),
      );
      return cli("vulndb schedule", flag("every", values.every || "never"), flag("url", urls));
    },
    run: async (values) => {
      await post(`${SCANS}/database/schedule`, {
        IntervalSeconds: values.every ? Math.ceil(parseDuration(values.every)) : 0,
        URLs: ifGiven(changedValues(before, values).urls, lines),
      });
    },
  });
}
