import type { Collection } from "@/api/wire";
import { Meter } from "@/components/Badge";
import type { Limit } from "./quota";

/** How much of one limit a collection uses. */
export function Usage({ collection, limit }: { collection: Collection; limit: Limit }) {
  const [used = 0, allowed] = [collection.Usage[limit.member], collection.Quota[limit.member]];
  if (allowed === undefined) return <span class="muted">No limit</span>;
  return (
    <span class="usage">
      {limit.show(used)} of {limit.show(allowed)}
      <Meter value={used} of={allowed} tone={used >= allowed ? "warn" : "busy"} />
    </span>
  );
}
