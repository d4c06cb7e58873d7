import { Eye, KeyRound, Pencil, Plus, Variable } from "lucide-preact";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { RemoveButton } from "../common";
import { addSecret, editVariable, removeVariable, setVariables } from "./actions";
import { showVariable } from "./show";
import { type Scope, useVariables } from "./variables";

export function VariableTable({ scope, denied }: { scope: Scope; denied: string | undefined }) {
  return (
    <Loaded of={useVariables(scope)}>
      {({ Variables: rows, LastUsed: used, Generated: generated }) => (
        <Table
          noun={scope.previews ? "variables of previews" : "variables"}
          title={scope.previews ? "Variables of previews" : "Variables"}
          prefix={scope.previews ? "preview-" : ""}
          rows={rows}
          rowKey={(row) => row.Name}
          toolbar={
            <>
              <Button small icon={Plus} denied={denied} onClick={() => setVariables(scope)}>
                Set variables
              </Button>
              <Button small icon={KeyRound} denied={denied} onClick={() => addSecret(scope, rows)}>
                Add secret
              </Button>
            </>
          }
          empty={
            <Empty icon={Variable} title="No variables">
              {scope.previews
                ? "Previews get only these, and none of the stack's own."
                : "They fill in $NAME in the compose file, in each deployment."}
            </Empty>
          }
          columns={[
            {
              title: "Name",
              width: "34%",
              value: (row) => row.Name,
              cell: (row) => <code>{row.Name}</code>,
            },
            {
              title: "Value",
              value: (row) => row.Value,
              cell: (row) => (row.Secret ? <Badge>Secret</Badge> : <code>{row.Value}</code>),
            },
            !scope.previews && {
              title: "Last deployment",
              width: "150px",
              optional: true,
              value: (row) => (used.includes(row.Name) ? "Used" : "Not used"),
            },
            {
              title: "Actions",
              width: "112px",
              cell: (row) => (
                <>
                  {generated.includes(row.Name) && (
                    <Button
                      kind="quiet"
                      small
                      icon={Eye}
                      label={`Show ${row.Name}`}
                      denied={denied}
                      onClick={() => showVariable(scope.stack, row.Name)}
                    />
                  )}
                  <Button
                    kind="quiet"
                    small
                    icon={Pencil}
                    label={`Edit ${row.Name}`}
                    denied={denied}
                    onClick={() => editVariable(scope, row)}
                  />
                  <RemoveButton
                    name={row.Name}
                    denied={denied}
                    onClick={() => removeVariable(scope, row, used.includes(row.Name))}
                  />
                </>
              ),
            },
          ]}
        />
      )}
    </Loaded>
  );
}
