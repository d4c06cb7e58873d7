import type { Signal } from "@preact/signals";
import type { Role } from "@/api/wire";
import { Field } from "@/components/Field";
import { verbsByKind } from "../rules";

interface Props {
  all: readonly string[];
  chosen: Signal<readonly string[]>;
  /** Roles whose actions can be taken over. */
  templates: readonly Role[];
}

export function ActionPicker({ all, chosen, templates }: Props) {
  const has = (action: string) => chosen.value.includes(action);
  const box = (label: string, name: string, actions: string[]) => (
    <label key={name}>
      <input
        type="checkbox"
        aria-label={name}
        checked={actions.every(has)}
        indeterminate={actions.some(has) && !actions.every(has)}
        onChange={({ currentTarget: { checked } }) => {
          chosen.value = all.filter((action) => (actions.includes(action) ? checked : has(action)));
        }}
      />
      {label}
    </label>
  );
  const same = templates.find(
    ({ Actions }) => Actions.length === chosen.value.length && Actions.every(has),
  );
  return (
    <>
      <Field
        label="Actions"
        options={[
          ["", "Choose below, or copy a role"],
          ...templates.map(({ Name }) => [Name, `As in ${Name}`] as const),
        ]}
        value={same?.Name ?? ""}
        onChange={(name) =>
          (chosen.value = templates.find(({ Name }) => Name === name)?.Actions ?? [])
        }
      />
      <div class="choices">
        {verbsByKind(all).map(([kind, verbs]) => (
          <fieldset key={kind} aria-label={kind}>
            {box(
              kind,
              `${kind}.*`,
              verbs.map((verb) => `${kind}.${verb}`),
            )}
            {verbs.map((verb) => box(verb, `${kind}.${verb}`, [`${kind}.${verb}`]))}
          </fieldset>
        ))}
      </div>
    </>
  );
}
