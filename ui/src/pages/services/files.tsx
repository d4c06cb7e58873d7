// The dialogs that give a service a secret or config, and take one away.

import { get } from "@/api/client";
import type { ContainerSpec, ServiceRow, ServiceSpec, StoredFile } from "@/api/wire";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import type { FileKind } from "../files/file";
import { describeUpdate } from "./actions";
import { StackNotice } from "./forms";

const ROLLING = "The tasks are replaced in a rolling update.";

function changeContainer(
  service: ServiceRow,
  change: (container: ContainerSpec) => Partial<ContainerSpec>,
) {
  return describeUpdate(service, (spec: ServiceSpec) => {
    const container = spec.TaskTemplate.ContainerSpec;
    const ContainerSpec = { ...container, ...change(container) };
    return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
  });
}

export const attachFile = reportFailure(async (service: ServiceRow, kind: FileKind) => {
  const files = await get<StoredFile[]>(`/${kind}s`);
  if (!files.length) throw new Error(`There is no ${kind} yet. Create one under Workloads.`);
  const names = files.map(({ Spec }) => Spec.Name).sort();
  const hint = `By default its name. A relative path is in ${kind === "secret" ? "/run/secrets" : "/"}.`;
  openAction({
    title: `Add a ${kind} to ${service.Name}`,
    verb: "Add",
    description: ROLLING,
    fields: {
      name: { label: "Name", options: names.map((name) => [name, name] as const) },
      target: { label: "Path in the container", hint },
    },
    preview: () => <StackNotice service={service} />,
    command: ({ name, target }) => {
      const fields = [`source=${name}`, `target=${target.trim()}`];
      const csv = fields.map((text) =>
        /[",]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text,
      );
      return cli(
        "service update",
        flag(`${kind}-add`, target.trim() ? csv.join() : name),
        service.Name,
      );
    },
    request: ({ name, target }) => {
      const id = files.find(({ Spec }) => Spec.Name === name)?.ID ?? "";
      const File = { Name: target.trim() || name, UID: "0", GID: "0", Mode: 0o444 };
      return changeContainer(service, ({ Secrets = [], Configs = [] }) =>
        kind === "secret"
          ? { Secrets: [...Secrets, { SecretID: id, SecretName: name, File }] }
          : { Configs: [...Configs, { ConfigID: id, ConfigName: name, File }] },
      );
    },
  });
});

export function detachFile(service: ServiceRow, kind: FileKind, name: string): void {
  openAction({
    title: `Remove ${name} from ${service.Name}`,
    verb: "Remove",
    danger: true,
    description: `${ROLLING} The ${kind} itself stays.`,
    preview: () => <StackNotice service={service} />,
    command: () => cli("service update", flag(`${kind}-rm`, name), service.Name),
    request: () =>
      changeContainer(service, ({ Secrets, Configs }) =>
        kind === "secret"
          ? { Secrets: Secrets?.filter(({ SecretName }) => SecretName !== name) }
          : { Configs: Configs?.filter(({ ConfigName }) => ConfigName !== name) },
      ),
  });
}
