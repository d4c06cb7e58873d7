import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { useCollectionField } from "@/components/collections";
import { Field } from "@/components/Field";
import { RemoveButton } from "../common";
import type { Draft } from "./draft";

interface Props {
  draft: Draft;
  isNew: boolean;
  onChange: (part: Partial<Draft>) => void;
}

export function DeployOptions({ draft, isNew, onChange }: Props) {
  const collection = useCollectionField("stack.deploy");
  const bind = (name: "name" | "collection" | "variables" | "profiles") => ({
    value: draft[name],
    onChange: (value: string) => onChange({ [name]: value }),
  });
  return (
    <div class="stack">
      <Card>
        {isNew && <Field label="Stack name" placeholder="shop" {...bind("name")} />}
        {isNew && <Field {...collection} {...bind("collection")} />}
        <Field
          label="Variables"
          kind="lines"
          placeholder="TAG=1.2"
          hint="Values for $NAME, written as in a .env file. Enter them again for each deployment."
          {...bind("variables")}
        />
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
