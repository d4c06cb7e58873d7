import { ShieldQuestion, TicketCheck } from "lucide-preact";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { adminOnly, denied } from "@/session/rights";
import { useGrants } from "../data";
import { CreateButton } from "../parts";
import { check, create } from "./actions";
import { GRANT_COLUMNS } from "./GrantTable";
import { Scheduling } from "./Scheduling";

export function Grants() {
  return (
    <Page
      title="Grants"
      subtitle="A grant gives a user or a team a role on a collection, for every client."
      actions={
        <>
          <Button icon={ShieldQuestion} onClick={check}>
            Check access
          </Button>
          <CreateButton noun="grant" denied={denied("grant.create")} onClick={() => create({})} />
        </>
      }
    >
      <Loaded of={useGrants()}>
        {(rows) => (
          <Table
            noun="grants"
            rows={rows}
            rowKey={(grant) => grant.ID}
            columns={GRANT_COLUMNS}
            empty={
              <Empty
                icon={TicketCheck}
                title="No grants yet"
                command={
                  adminOnly()
                    ? undefined
                    : "swarm grant create --subject NAME --role ROLE --collection PATH"
                }
              >
                Without a grant, a user works only in their private collection.
              </Empty>
            }
          />
        )}
      </Loaded>
      {!adminOnly() && <Scheduling />}
    </Page>
  );
}
