// The changes of a service's spec that the buttons make, as the CLI's commands make them. Pure.

import type { ServiceSpec } from "@/api/wire";

const STOPPED_LABEL = "swarm.stopped";
const START_FIRST = "start-first";

export function scaled(spec: ServiceSpec, replicas: number): ServiceSpec {
  const { [STOPPED_LABEL]: _, ...running } = spec.Labels ?? {};
  const Labels = replicas ? running : spec.Labels;
  return { ...spec, Labels, Mode: { Replicated: { Replicas: replicas } } };
}

export function restarted(spec: ServiceSpec): ServiceSpec {
  const ForceUpdate = (spec.TaskTemplate.ForceUpdate ?? 0) + 1;
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ForceUpdate } };
}

/** The label keeps the number of replicas for the next start. */
export function stopped(spec: ServiceSpec): ServiceSpec {
  const replicas = spec.Mode.Replicated ? (spec.Mode.Replicated.Replicas ?? 1) : 0;
  const kept = replicas || (spec.Labels?.[STOPPED_LABEL] ?? 0);
  const Labels = { ...spec.Labels, [STOPPED_LABEL]: String(kept) };
  return { ...(spec.Mode.Replicated ? scaled(spec, 0) : spec), Labels };
}

export function started(spec: ServiceSpec): ServiceSpec {
  const { [STOPPED_LABEL]: kept, ...Labels } = spec.Labels ?? {};
  const isIdle = spec.Mode.Replicated?.Replicas === 0;
  return { ...(isIdle ? scaled(spec, Number(kept ?? 0)) : spec), Labels };
}

export interface EnvChange {
  add: string[];
  remove: string[];
}

const nameOf = (variable: string) => variable.split("=", 1)[0] ?? "";

export function envChange(before: readonly string[], after: readonly string[]): EnvChange {
  const kept = new Set(after.map(nameOf));
  return {
    add: after.filter((variable) => !before.includes(variable)),
    remove: before.map(nameOf).filter((name) => !kept.has(name)),
  };
}

export function edited(spec: ServiceSpec, image: string | undefined, env: EnvChange): ServiceSpec {
  const container = spec.TaskTemplate.ContainerSpec;
  const dropped = new Set([...env.remove, ...env.add.map(nameOf)]);
  const Env = dropped.size
    ? [...(container.Env ?? []).filter((item) => !dropped.has(nameOf(item))), ...env.add]
    : container.Env;
  const ContainerSpec = { ...container, Image: image ?? container.Image, Env };
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec } };
}

const isRoutedWithReservations = ({ Labels = {}, TaskTemplate }: ServiceSpec) =>
  Object.keys(Labels).some((name) => /^swarm\.route(\.|$)/.test(name)) &&
  Object.values(TaskTemplate.Resources?.Reservations ?? {}).some(Boolean);

/**
 * With reservations, a routed service updates start-first only under the client's labels; see
 * `proto/services/defaultorder.py`. Managers ignore them where two tasks must not overlap.
 */
export function withDefaultOrder(spec: ServiceSpec, former: ServiceSpec): ServiceSpec {
  if (!isRoutedWithReservations(spec) || isRoutedWithReservations(former)) return spec;
  if (spec.UpdateConfig && spec.UpdateConfig.Order !== START_FIRST) return spec;
  const Labels = { ...spec.Labels };
  if (!spec.UpdateConfig) Labels["default.swarm.update-order"] = START_FIRST;
  if (!spec.RollbackConfig) Labels["default.swarm.rollback-order"] = START_FIRST;
  return { ...spec, Labels };
}
