import { Eraser, Layers } from "lucide-preact";
import { post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { BuildCacheEntry, PruneResult } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { cli } from "@/lib/command";
import { bytes, plural } from "@/lib/format";
import { sortBy, sum } from "@/lib/lists";
import { denied } from "@/session/rights";

const COLUMNS: Column<BuildCacheEntry>[] = [
  {
    title: "Step",
    value: (entry) => entry.Description,
    cell: (entry) => <code>{entry.Description || entry.ID}</code>,
  },
  { title: "Type", width: "140px", optional: true, value: (entry) => entry.Type },
  {
    title: "Size",
    width: "90px",
    value: (entry) => entry.Size,
    cell: (entry) => bytes(entry.Size),
  },
  { title: "Uses", width: "70px", optional: true, value: (entry) => entry.UsageCount },
  {
    title: "Last used",
    width: "140px",
    optional: true,
    value: (entry) => Date.parse(entry.LastUsedAt),
    cell: (entry) => (entry.InUse ? "In use" : <Time at={entry.LastUsedAt} />),
  },
];

const amount = (entries: BuildCacheEntry[]) =>
  `${plural(entries.length, "entry", "entries")}, ${bytes(sum(entries, (entry) => entry.Size))}`;

function prune(entries: BuildCacheEntry[]): void {
  const idle = entries.filter((entry) => !entry.InUse);
  openAction({
    title: "Prune the build cache",
    verb: "Prune",
    danger: true,
    description: "The next builds repeat the steps that were removed. Images stay.",
    fields: {
      all: {
        label: "Also what images use",
        kind: "checkbox",
        hint: amount(idle.filter((entry) => entry.Shared)),
      },
    },
    affects: [`The cache that no image uses: ${amount(idle.filter((entry) => !entry.Shared))}`],
    command: ({ all }) => cli("builder prune", Boolean(all) && "--all"),
    run: async ({ all }) => {
      const report = await post<PruneResult>("/build/prune", undefined, {
        query: { all: Boolean(all) },
      });
      return `Freed ${bytes(report.SpaceReclaimed)}.`;
    },
  });
}

export function BuildCache() {
  return (
    <Loaded of={useResource<BuildCacheEntry[]>("/build/v1/cache", { on: ["image"] })}>
      {(entries) => (
        <Table
          noun="cache entries"
          rows={sortBy(entries, (entry) => -entry.Size)}
          rowKey={(entry) => entry.ID}
          columns={COLUMNS}
          toolbar={
            entries.length > 0 && (
              <Button icon={Eraser} denied={denied("build.prune")} onClick={() => prune(entries)}>
                Prune
              </Button>
            )
          }
          empty={
            <Empty icon={Layers} title="The build cache is empty">
              The node that builds keeps the result of each step, to skip it the next time.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}
