// A service's published ports as the lines of a form. Pure.

import type { PortConfig, ServiceSpec } from "@/api/wire";
import { lines } from "@/lib/pairs";

const PORT_MAX = 65_535;
const LINE = /^(?:(\d+):)?(\d+)(?:\/(tcp|udp|sctp))?(?:\s+(host|ingress))?$/i;

export function formatPort({
  PublishedPort,
  TargetPort,
  Protocol = "tcp",
  PublishMode,
}: PortConfig): string {
  const protocol = Protocol === "tcp" ? "" : `/${Protocol}`;
  const mode = PublishMode === "host" ? " host" : "";
  return `${PublishedPort ? `${PublishedPort}:` : ""}${TargetPort}${protocol}${mode}`;
}

function parsePort(line: string): PortConfig | undefined {
  const [, published, target, protocol = "tcp", mode = "ingress"] = LINE.exec(line) ?? [];
  const isPort = (text: string) => Number(text) >= 1 && Number(text) <= PORT_MAX;
  if (!target || !isPort(target) || (published && !isPort(published))) return undefined;
  return {
    PublishedPort: published ? Number(published) : undefined,
    TargetPort: Number(target),
    Protocol: protocol.toLowerCase() as PortConfig["Protocol"],
    PublishMode: mode.toLowerCase() as PortConfig["PublishMode"],
  };
}

export interface PortChange {
  added: PortConfig[];
  removed: PortConfig[];
  /** The lines that are not ports. */
  invalid: string[];
}

export function comparePorts(before: readonly PortConfig[], text: string): PortChange {
  const after = new Map(
    lines(text)
      .flatMap((line) => parsePort(line) ?? [])
      .map((port) => [formatPort(port), port]),
  );
  const known = new Set(before.map(formatPort));
  return {
    added: [...after].flatMap(([line, port]) => (known.has(line) ? [] : port)),
    removed: before.filter((port) => !after.has(formatPort(port))),
    invalid: lines(text).filter((line) => !parsePort(line)),
  };
}

/** Ports that the change does not name stay, with all their members. */
export function changePorts(
  spec: ServiceSpec,
  { added, removed, invalid }: PortChange,
): ServiceSpec {
  if (invalid.length)
    throw new Error(
      `“${invalid[0]}” is not a port. Write PUBLISHED:CONTAINER with numbers up to ${PORT_MAX}, such as 8080:80.`,
    );
  const dropped = new Set([...added, ...removed].map(formatPort));
  const kept = spec.EndpointSpec?.Ports?.filter((port) => !dropped.has(formatPort(port))) ?? [];
  return { ...spec, EndpointSpec: { ...spec.EndpointSpec, Ports: [...kept, ...added] } };
}

/** The long form, which both the CLI's flags and compose files have. */
export function describePort(port: PortConfig): [key: string, value: string | number][] {
  const { PublishedPort: published, TargetPort: target, Protocol, PublishMode } = port;
  const members = {
    published,
    target,
    protocol: Protocol === "tcp" ? undefined : Protocol,
    mode: PublishMode === "host" ? PublishMode : undefined,
  };
  return Object.entries(members).flatMap(([key, value]) => (value ? [[key, value]] : []));
}
