// A service's limits and reservations as the values of a form. Pure.

import type { ServiceSpec } from "@/api/wire";
import { parseNumber, parseSize, sizeText } from "@/lib/units";

const NANO = 1e9;

/** By the name of the CLI's flag. */
const PLACES = {
  "limit-cpu": ["Limits", "NanoCPUs"],
  "limit-memory": ["Limits", "MemoryBytes"],
  "reserve-cpu": ["Reservations", "NanoCPUs"],
  "reserve-memory": ["Reservations", "MemoryBytes"],
} as const;

export type LimitValues = Record<keyof typeof PLACES, string>;

export function readLimits(spec: ServiceSpec): LimitValues {
  const pairs = Object.entries(PLACES).map(([name, [kind, member]]) => {
    const amount = spec.TaskTemplate.Resources?.[kind]?.[member];
    if (!amount) return [name, ""];
    return [name, member === "NanoCPUs" ? `${amount / NANO}` : sizeText(amount)];
  });
  return Object.fromEntries(pairs);
}

/** An empty value removes a limit. One that is left out stays. */
export function changeLimits(spec: ServiceSpec, values: Partial<LimitValues>): ServiceSpec {
  const Resources = { ...spec.TaskTemplate.Resources };
  for (const [name, [kind, member]] of Object.entries(PLACES)) {
    const text = values[name as keyof LimitValues]?.trim();
    if (text === undefined) continue;
    const amount =
      member === "NanoCPUs"
        ? Math.round(parseNumber(text || "0", "CPUs") * NANO)
        : parseSize(text || "0");
    Resources[kind] = { ...Resources[kind], [member]: amount };
  }
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, Resources } };
}

/** The values as lines of a compose file. */
export function formatLimits(values: LimitValues): string[] {
  const block = (key: string, cpus: string, memory: string) => {
    const lines = [cpus && `      cpus: "${cpus}"`, memory && `      memory: ${memory}`].filter(
      Boolean,
    );
    return lines.length ? [`    ${key}:`, ...lines] : [];
  };
  const lines = [
    ...block("limits", values["limit-cpu"], values["limit-memory"]),
    ...block("reservations", values["reserve-cpu"], values["reserve-memory"]),
  ];
  return lines.length ? ["deploy:", "  resources:", ...lines] : [];
}
