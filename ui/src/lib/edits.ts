// What a form has changed. Pure.

/** The values that differ, so that an update does not undo what somebody else has changed. */
export function changedValues<K extends string>(
  before: Record<K, string>,
  after: Record<K, string>,
): Partial<Record<K, string>> {
  const pairs = Object.entries(after).filter(([name, value]) => before[name as K] !== value);
  return Object.fromEntries(pairs) as Partial<Record<K, string>>;
}

export function listChange(before: readonly string[], after: readonly string[]) {
  return {
    added: [...new Set(after)].filter((item) => !before.includes(item)),
    removed: before.filter((item) => !after.includes(item)),
  };
}

/** Converts a value, unless it was left out. */
export function ifGiven<T>(text: string | undefined, convert: (text: string) => T): T | undefined {
  return text === undefined ? undefined : convert(text);
}

/** The value of a checkbox field. */
export function checked(isOn: boolean): string {
  return isOn ? "on" : "";
}

/** A flag that may be set to the empty text; nothing if its value was left out. */
export function setting(name: string, value: string | undefined): string[] {
  return value === undefined ? [] : [`--${name}`, value];
}

/** The flag of a checkbox; nothing if its value was left out. */
export function toggle(name: string, value: string | undefined): string[] {
  return value === undefined ? [] : [value ? `--${name}` : `--${name}=false`];
}
