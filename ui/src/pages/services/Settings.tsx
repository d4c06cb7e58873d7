import { EthernetPort, Gauge, type LucideIcon, Plus } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Network, Resources, Service, ServiceRow } from "@/api/wire";
import { Labels } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Time } from "@/components/Time";
import { bytes, cpus } from "@/lib/format";
import { portsText } from "@/live/status";
import { href, path } from "@/router/match";
import { denied } from "@/session/rights";
import { RemoveButton } from "../common";
import type { FileKind } from "../files/file";
import { RouteTable } from "../proxy/RouteTable";
import { attachFile, detachFile } from "./files";
import { editLimits, editPorts } from "./forms";

function amounts({ NanoCPUs, MemoryBytes }: Resources = {}): string {
  return [NanoCPUs && cpus(NanoCPUs), MemoryBytes && bytes(MemoryBytes)].filter(Boolean).join(", ");
}

const code = (lines: string[] | undefined) => lines?.length && <code>{lines.join("\n")}</code>;

function links(list: string, targets: (readonly [id: string, name: string])[] = []) {
  if (!targets.length) return undefined;
  return (
    <span class="row">
      {targets.map(([id, name]) => (
        <a key={id} href={href`/${list}/${id}`}>
          {name}
        </a>
      ))}
    </span>
  );
}

export function Settings({ row, service }: { row: ServiceRow; service: Service }) {
  const task = service.Spec.TaskTemplate;
  // The default order depends on the rest of the spec, so the manager has to say it.
  const update = useResource<Service>(path`/services/${service.ID}`, {
    query: { insertDefaults: true },
    version: service.Version.Index,
  }).data?.Spec.UpdateConfig;
  const editButton = (text: string, icon: LucideIcon, open: typeof editLimits) => (
    <Button
      small
      icon={icon}
      denied={denied("service.update", row)}
      onClick={() => open(row, service.Spec)}
    >
      {text}
    </Button>
  );
  const files = (kind: FileKind, used: (readonly [id: string, name: string])[] = []) => {
    const reason = denied("service.update", row);
    return (
      <span class="row">
        {[...new Map(used)].map(([id, name]) => (
          <span key={id} class="row">
            <a href={href`/${kind}s/${id}`}>{name}</a>
            <RemoveButton
              name={`${kind} ${name}`}
              denied={reason}
              onClick={() => detachFile(row, kind, name)}
            />
          </span>
        ))}
        <Button
          kind="quiet"
          small
          icon={Plus}
          label={`Add a ${kind}`}
          denied={reason}
          onClick={() => attachFile(row, kind)}
        />
      </span>
    );
  };
  const container = task.ContainerSpec;
  const { data: networks } = useResource<Network[]>("/networks");
  const networkName = (id: string) => networks?.find(({ Id }) => Id === id)?.Name ?? id;
  const words = [...(container.Command ?? []), ...(container.Args ?? [])];
  const mounts = container.Mounts?.map(
    (mount) => `${mount.Source || mount.Type} → ${mount.Target}${mount.ReadOnly ? " (ro)" : ""}`,
  );
  return (
    <>
      <RouteTable services={[row]} />
      <div class="columns">
        <Card title="Container" actions={editButton("Edit limits", Gauge, editLimits)}>
          <Facts
            of={{
              Image: code([container.Image]),
              Command: words.length > 0 && code([words.join(" ")]),
              Environment: code(container.Env) || undefined,
              Mounts: code(mounts) || undefined,
              Secrets: files(
                "secret",
                container.Secrets?.map((file) => [file.SecretID, file.SecretName]),
              ),
              Configs: files(
                "config",
                container.Configs?.map((file) => [file.ConfigID, file.ConfigName]),
              ),
              Limits: amounts(task.Resources?.Limits) || "None",
              Reservations: amounts(task.Resources?.Reservations) || "None",
            }}
          />
        </Card>
        <Card title="Service" actions={editButton("Edit ports", EthernetPort, editPorts)}>
          <Facts
            of={{
              ID: code([service.ID]),
              Collection: service.Collection ?? "/",
              Ports: portsText(row.Ports),
              Networks: links(
                "networks",
                task.Networks?.map(({ Target }) => [Target, networkName(Target)]),
              ),
              Constraints: code(task.Placement?.Constraints) || undefined,
              Updates:
                update &&
                `${update.Parallelism || "All"} at a time, ${update.Order ?? "stop-first"}; ${update.FailureAction ?? "pause"} on failure`,
              "Last update": row.UpdateMessage,
              Labels: <Labels of={service.Spec.Labels} />,
              Created: <Time at={service.CreatedAt} />,
            }}
          />
        </Card>
      </div>
    </>
  );
}
