import { KeyRound, Plus } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Variable } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { useCollectionField } from "@/components/collections";
import { Field } from "@/components/Field";
import { RemoveButton } from "../common";
import { addSecret, VARIABLES_FIELD } from "../variables/actions";
import { useVariables } from "../variables/variables";
import type { Draft } from "./draft";

interface Props {
  draft: Draft;
  isNew: boolean;
  onChange: (part: Partial<Draft>) => void;
  onRecheck: () => void;
}

export function DeployOptions({ draft, isNew, onChange, onRecheck }: Props) {
  const collection = useCollectionField("stack.deploy");
  const scope = { stack: draft.name, collection: draft.collection };
  const stored = useVariables(scope).data?.Variables ?? [];
  // The draft is checked again with them.
  const storedKey = JSON.stringify(stored);
  const checkedKey = useRef(storedKey);
  useEffect(() => {
    if (checkedKey.current !== storedKey) onRecheck();
    checkedKey.current = storedKey;
  }, [storedKey]);
  const bind = (name: "name" | "collection" | "variables" | "profiles") => ({
    value: draft[name],
    onChange: (value: string) => onChange({ [name]: value }),
  });
  return (
    <div class="stack">
      <Card>
        {isNew && <Field label="Stack name" placeholder="shop" {...bind("name")} />}
        {isNew && <Field {...collection} {...bind("collection")} />}
        {stored.length > 0 && <StoredVariables variables={stored} />}
        <Field {...VARIABLES_FIELD} {...bind("variables")} />
        <div>
          <Button
            small
            icon={KeyRound}
            denied={!draft.name && "Enter the stack's name."}
            onClick={() => addSecret(scope, stored)}
          >
            Add secret
          </Button>
        </div>
        <Field label="Profiles" {...bind("profiles")} />
        <Field
          label="Remove services that are not in the file"
          kind="checkbox"
          value={draft.prune ? "on" : ""}
          onChange={(value) => onChange({ prune: Boolean(value) })}
        />
      </Card>
      <Files files={draft.files} onChange={(files) => onChange({ files })} />
    </div>
  );
}

function StoredVariables({ variables }: { variables: Variable[] }) {
  return (
    <div class="field">
      <span class="caption">Kept with the stack</span>
      <span class="chips">
        {variables.map(({ Name, Value, Secret }) => (
          <code key={Name} class="truncate">
            {Secret ? `${Name} (secret)` : `${Name}=${Value}`}
          </code>
        ))}
      </span>
    </div>
  );
}

function Files({
  files,
  onChange,
}: {
  files: Draft["files"];
  onChange: (files: Draft["files"]) => void;
}) {
  const [name, setName] = useState("");
  const add = (event: Event) => {
    event.preventDefault();
    onChange({ [name.trim()]: "", ...files });
    setName("");
  };
  return (
    <Card title="Other files">
      {Object.entries(files).map(([file, text]) => (
        <div key={file} class="with-button">
          <Field
            label={file}
            kind="lines"
            value={text}
            onChange={(next) => onChange({ ...files, [file]: next })}
          />
          <RemoveButton
            name={file}
            onClick={() =>
              onChange(
                Object.fromEntries(Object.entries(files).filter(([other]) => other !== file)),
              )
            }
          />
        </div>
      ))}
      <form class="with-button" onSubmit={add}>
        <Field label="Path" placeholder="./nginx.conf" required value={name} onChange={setName} />
        <Button submit icon={Plus} label="Add the file" />
      </form>
      <small>For secrets, configs and env_file. The server never reads files of its own.</small>
    </Card>
  );
}
