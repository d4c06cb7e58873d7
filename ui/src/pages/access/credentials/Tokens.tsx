import { KeyRound, Plus } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Token } from "@/api/wire";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Table } from "@/components/Table";
import { plural, shortId } from "@/lib/format";
import type { AccountRow } from "../data";
import { createDenied, createToken, revokeToken } from "./actions";
import { lifeColumns } from "./columns";

function nameOf({ ID, Name, IsSession, IsCurrent }: Token): string {
  return IsSession ? `Session ${shortId(ID)}${IsCurrent ? " (this one)" : ""}` : Name;
}

function scopeOf({ Actions, Collections }: Token): string {
  const what = Actions.length ? plural(Actions.length, "action") : "All of the account’s actions";
  return Collections.length ? `${what} on ${Collections.join(", ")}` : what;
}

export function Tokens({ owner }: { owner: AccountRow }) {
  return (
    <Loaded of={useResource<Token[]>("/tokens/v1", { on: ["access"] })}>
      {(tokens) => (
        <Table
          title="API tokens and sessions"
          noun="tokens"
          prefix="tokens-"
          rows={tokens.filter(({ Account }) => Account === owner.Name)}
          rowKey={(token) => token.ID}
          toolbar={
            <Button
              small
              icon={Plus}
              denied={createDenied(owner)}
              onClick={() => createToken(owner)}
            >
              Create token
            </Button>
          }
          columns={[
            { title: "Name", value: nameOf },
            { title: "Allows", optional: true, value: scopeOf },
            ...lifeColumns(nameOf, revokeToken),
          ]}
          empty={
            <Empty icon={KeyRound} title="No tokens">
              CI jobs and scripts use the API and the registry with a token.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}
