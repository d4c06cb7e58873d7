// Chooses a template of the cluster's catalog.

import { useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Template } from "@/api/wire";
import { Field } from "@/components/Field";
import { Loaded } from "@/components/Notice";
import { matcher } from "@/lib/lists";

interface Props {
  value: string;
  onChange: (name: string) => void;
}

export function TemplateSource({ value, onChange }: Props) {
  const [search, setSearch] = useState("");
  const matches = matcher(search);
  return (
    <Loaded of={useResource<Template[]>("/templates/v1")}>
      {(all) => {
        const found = all.filter(
          ({ Name, Description, Keywords }) =>
            Name === value || matches(`${Name} ${Description} ${Keywords}`),
        );
        return (
          <div class="fields">
            <Field label="Search" placeholder="wiki" value={search} onChange={setSearch} />
            <Field
              label="Template"
              required
              options={[
                ["", `Choose one of ${found.length}`],
                ...found.map(({ Name }) => [Name, Name] as const),
              ]}
              hint={all.find(({ Name }) => Name === value)?.Description}
              {...{ value, onChange }}
            />
          </div>
        );
      }}
    </Loaded>
  );
}
