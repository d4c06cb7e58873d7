// The dialogs for a service's limits and published ports.

import type { PortConfig, ServiceRow, ServiceSpec } from "@/api/wire";
import { openAction } from "@/components/action";
import { Code } from "@/components/Code";
import { filledIn } from "@/components/initial";
import { Notice } from "@/components/Notice";
import { cli, flag } from "@/lib/command";
import { changedValues } from "@/lib/edits";
import { describeUpdate } from "./actions";
import { changeLimits, formatLimits, readLimits } from "./limits";
import { changePorts, comparePorts, describePort, formatPort } from "./ports";

/** Says that a stack's compose file wins over a form, and what to write there. */
export function StackNotice({ service, lines = [] }: { service: ServiceRow; lines?: string[] }) {
  if (!service.Stack) return null;
  return (
    <>
      <Notice>
        The next deployment of the stack {service.Stack} undoes this, unless you also make the
        change in its compose file{lines.length ? ":" : "."}
      </Notice>
      {lines.length > 0 && <Code text={lines.join("\n")} />}
    </>
  );
}

const LIMIT_FIELDS = {
  "limit-cpu": { label: "CPU limit", placeholder: "None", hint: "A number of CPUs, such as 0.5." },
  "limit-memory": {
    label: "Memory limit",
    placeholder: "None",
    hint: "Such as 512M. A task that needs more is killed.",
  },
  "reserve-cpu": { label: "CPU reservation", placeholder: "None" },
  "reserve-memory": {
    label: "Memory reservation",
    placeholder: "None",
    hint: "A task is placed only on a node that has its reservations free.",
  },
};

export function editLimits(service: ServiceRow, spec: ServiceSpec): void {
  const before = readLimits(spec);
  openAction({
    title: `Limits of ${service.Name}`,
    verb: "Save",
    description: "They apply to each task. The tasks are replaced in a rolling update.",
    fields: filledIn(LIMIT_FIELDS, before),
    preview: (values) => <StackNotice service={service} lines={formatLimits(values)} />,
    command: (values) =>
      cli(
        "service update",
        Object.entries(changedValues(before, values)).map(([name, text]) =>
          flag(name, text.trim() || "0"),
        ),
        service.Name,
      ),
    request: (values) =>
      describeUpdate(service, (current) => changeLimits(current, changedValues(before, values))),
  });
}

const joinPort = (port: PortConfig, equals: string, comma: string) =>
  describePort(port)
    .map((pair) => pair.join(equals))
    .join(comma);

export function editPorts(service: ServiceRow, spec: ServiceSpec): void {
  const before = spec.EndpointSpec?.Ports ?? [];
  openAction({
    title: `Published ports of ${service.Name}`,
    verb: "Save",
    description: "Every node accepts connections on a published port. An HTTPS route needs none.",
    fields: {
      ports: {
        label: "Ports",
        kind: "lines",
        initial: before.map(formatPort).join("\n"),
        placeholder: "8080:80",
        hint: "One PUBLISHED:CONTAINER on each line, such as 8080:80 or 5353:53/udp. Add the word host to publish it only on the nodes of the tasks.",
      },
    },
    preview: ({ ports }) => {
      const items = comparePorts([], ports).added.map(
        (port) => `  - {${joinPort(port, ": ", ", ")}}`,
      );
      return <StackNotice service={service} lines={items.length ? ["ports:", ...items] : []} />;
    },
    command: ({ ports }) => {
      const { added, removed } = comparePorts(before, ports);
      const words = (list: PortConfig[]) => list.map((port) => joinPort(port, "=", ","));
      return cli(
        "service update",
        flag("publish-rm", words(removed)),
        flag("publish-add", words(added)),
        service.Name,
      );
    },
    request: ({ ports }) =>
      describeUpdate(service, (current) => changePorts(current, comparePorts(before, ports))),
  });
}
