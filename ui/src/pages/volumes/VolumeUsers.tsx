import type { VolumeUse } from "@/api/wire";
import { Badge } from "@/components/Badge";

/** The services that use a volume, or that have left it behind. */
export function VolumeUsers({ use }: { use: VolumeUse | undefined }) {
  if (!use?.State) return <span class="muted">No service</span>;
  const names = use.Services.join(", ") || "another collection";
  if (use.State === "in use") return <span>{names}</span>;
  return (
    <span>
      <Badge tone="warn">Left behind</Badge> by {names}
    </span>
  );
}
