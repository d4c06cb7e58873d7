// The limits of a quota, as forms, flags and the API have them. Pure.

import type { Quota } from "@/api/wire";
import { bytes } from "@/lib/format";
import { parseNumber, parseSize, sizeText } from "@/lib/units";

const NO_LIMIT = -1;

export interface Limit {
  member: keyof Quota;
  label: string;
  /** The CLI's flag, which is also the name of the form's field. */
  flag: string;
  example: string;
  read: (text: string) => number;
  /** The text that `read` takes. */
  write: (amount: number) => string;
  show: (amount: number) => string;
}

const cores = (nanoCpus: number) => String(nanoCpus / 1e9);

function counted(member: "Tasks" | "Ports", example: string): Limit {
  const read = (text: string) => {
    const count = parseNumber(text, member);
    if (!Number.isInteger(count)) throw new Error(`${member}: “${text}” is not a whole number.`);
    return count;
  };
  const flag = `quota-${member.toLowerCase()}`;
  return { member, label: member, flag, example, read, write: String, show: String };
}

export const LIMITS: readonly Limit[] = [
  {
    member: "NanoCPUs",
    label: "CPUs",
    flag: "quota-cpu",
    example: "8",
    read: (text) => Math.round(parseNumber(text, "CPUs") * 1e9),
    write: cores,
    show: cores,
  },
  {
    member: "MemoryBytes",
    label: "Memory",
    flag: "quota-memory",
    example: "16G",
    read: parseSize,
    write: sizeText,
    show: bytes,
  },
  counted("Tasks", "50"),
  counted("Ports", "5"),
  {
    member: "VolumeBytes",
    label: "Replicated volumes",
    flag: "quota-volumes",
    example: "200G",
    read: parseSize,
    write: sizeText,
    show: bytes,
  },
];

type Values = Partial<Record<string, string>>;

export function quotaValues(quota: Quota): Record<string, string> {
  const text = ({ member, write }: Limit) =>
    quota[member] === undefined ? "" : write(quota[member]);
  return Object.fromEntries(LIMITS.map((limit) => [limit.flag, text(limit)]));
}

function given(values: Values): [Limit, string][] {
  return LIMITS.flatMap((limit) => {
    const text = values[limit.flag]?.trim();
    return text === undefined ? [] : [[limit, text || "none"]];
  });
}

/** An empty value lifts its limit, and one that is left out keeps it. */
export function quotaChange(values: Values): Quota {
  return Object.fromEntries(
    given(values).map(([{ member, read }, text]) => [
      member,
      text === "none" ? NO_LIMIT : read(text),
    ]),
  );
}

export function quotaFlags(values: Values): string[] {
  return given(values).flatMap(([{ flag }, text]) => [`--${flag}`, text]);
}
