import type { ObjectUse, VolumeUse } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { isUsed, UserLinks } from "../uses";

/** What uses a volume, or else the services that have left it behind. */
export function VolumeUsers({ use, last }: { use?: ObjectUse; last?: VolumeUse }) {
  if (isUsed(use) || last?.State !== "left behind") return <UserLinks use={use} />;
  return (
    <span>
      <Badge tone="warn">Left behind</Badge> by {last.Services.join(", ") || "another collection"}
    </span>
  );
}
