import type { Role } from "@/api/wire";
import { Notice } from "@/components/Notice";

export function HostAccessWarning({ role }: { role: Role | undefined }) {
  if (!role?.Actions.includes("host.access")) return null;
  return (
    <Notice tone="warn">
      This role amounts to root on the nodes that its holder can use. On a manager, that is control
      of the whole cluster.
    </Notice>
  );
}
