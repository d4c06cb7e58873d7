import { Activity, Boxes, type LucideIcon, Server, ShieldCheck } from "lucide-preact";
import type { Application } from "@/api/wire";
import type { Status } from "@/components/Badge";
import { grouped, plural } from "@/lib/format";
import { sum } from "@/lib/lists";
import { isTroubled, statesOf, toStatus, useApplications } from "@/live/applications";
import { isJob, isUp, quorumOf } from "@/live/status";
import { link, nodes, services } from "@/live/store";

interface TileProps {
  title: string;
  icon: LucideIcon;
  href: string;
  value: number;
  of?: number;
  status: Status;
}

function Tile({ title, icon: Icon, href, value, of, status }: TileProps) {
  return (
    <a class="card tile" href={href}>
      <span class="tile-title">
        {title}
        <Icon />
      </span>
      <span class="tile-value">
        {grouped(value)}
        {of !== undefined && <span> / {grouped(of)}</span>}
      </span>
      <span class={`tile-status dotted ${status.tone}`}>{status.label}</span>
    </a>
  );
}

function quorumStatus(spare: number): Status {
  if (link.value === "lost") return { tone: "plain", label: "Unknown" };
  if (link.value === "no-quorum") return { tone: "bad", label: "No quorum" };
  if (spare < 1) return { tone: "warn", label: "Quorum, none to spare" };
  return { tone: "good", label: `Quorum, ${spare} to spare` };
}

function nodesStatus(): Status {
  const down = nodes.value.filter((node) => !isUp(node)).length;
  const closed = nodes.value.filter((node) => node.Spec.Availability !== "active").length;
  if (down) return { tone: "bad", label: `${down} not ready` };
  if (closed) return { tone: "warn", label: `${closed} drained or paused` };
  return { tone: "good", label: "All ready" };
}

function servicesStatus(applications: Application[] | undefined): Status {
  const states = [...statesOf(applications).values()].map(({ State }) => State);
  const troubled = states.filter(isTroubled).length;
  const busy = states.filter(({ Tone }) => Tone === "busy").length;
  if (troubled) return { tone: "bad", label: `${plural(troubled, "needs", "need")} attention` };
  if (busy) return { tone: "busy", label: `${busy} changing` };
  if (states.some(({ Tone }) => Tone === "good")) return { tone: "good", label: "All healthy" };
  return services.value.length ? toStatus(states[0]) : { tone: "plain", label: "None yet" };
}

export function Summary() {
  const applications = useApplications().data;
  const quorum = quorumOf(nodes.value);
  const lasting = services.value.filter((service) => !isJob(service));
  const desired = sum(lasting, (service) => service.Desired);
  const missing = sum(lasting, ({ Desired = 0, Running = 0 }) => Math.max(0, Desired - Running));
  const tasks: Status = missing
    ? { tone: "warn", label: `${grouped(missing)} not running` }
    : { tone: desired ? "good" : "plain", label: desired ? "All running" : "None yet" };
  return (
    <div class="tiles">
      {quorum.total > 0 && (
        <Tile
          title="Managers"
          icon={ShieldCheck}
          href="/ui/nodes?role=manager"
          value={quorum.reachable}
          of={quorum.total}
          status={quorumStatus(quorum.spare)}
        />
      )}
      {nodes.value.length > 0 && (
        <Tile
          title="Nodes"
          icon={Server}
          href="/ui/nodes"
          value={nodes.value.filter(isUp).length}
          of={nodes.value.length}
          status={nodesStatus()}
        />
      )}
      <Tile
        title="Services"
        icon={Boxes}
        href="/ui/services"
        value={services.value.length}
        status={servicesStatus(applications)}
      />
      <Tile
        title="Tasks"
        icon={Activity}
        href="/ui/services"
        value={desired - missing}
        of={desired}
        status={tasks}
      />
    </div>
  );
}
