// Command lines that are safe to paste into a POSIX shell. Pure.

type Word = string | number | false | null | undefined | readonly Word[];

function quote(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}

function flatten(word: Word): string[] {
  if (typeof word === "string" || typeof word === "number") return [String(word)];
  return word ? word.flatMap(flatten) : [];
}

/** Builds `swarm SUBCOMMAND WORDS…`. Lists are flattened; `false` and `undefined` are left out. */
export function cli(subcommand: string, ...words: Word[]): string {
  return ["swarm", subcommand, ...flatten(words).map(quote)].join(" ");
}

/** A flag with its value, repeated for a list; nothing if the value is empty. */
export function flag(name: string, value: string | readonly string[] | undefined): string[] {
  return [value ?? []].flat().flatMap((item) => (item ? [`--${name}`, item] : []));
}

/** Replaces flags in an error by the labels of the form's fields, except within a command. */
export function nameFields(message: string, fields: Record<string, { label: string }>): string {
  return message.replace(/\bswarm [^;\n]*|(?<!\S)--([a-z-]+)/g, (text, name = "") =>
    Object.hasOwn(fields, name) ? `“${fields[name]?.label}”` : text,
  );
}
