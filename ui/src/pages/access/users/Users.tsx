import { User } from "lucide-preact";
import { StatusBadge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { sortBy } from "@/lib/lists";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../../common";
import { type AccountRow, useAccounts } from "../data";
import { CreateButton, GroupLinks } from "../parts";
import { createServiceAccount, createUser, remove } from "./actions";
import { kindOf, signInOf, statusOf } from "./describe";

const KINDS = [
  ["", "All"],
  ["people", "People"],
  ["services", "Service accounts"],
] as const;

const COLUMNS: Column<AccountRow>[] = [
  {
    title: "Name",
    value: (row) => row.Name,
    cell: (row) => <a href={href`/users/${row.Name}`}>{row.Name}</a>,
  },
  {
    title: "Status",
    width: "108px",
    value: (row) => statusOf(row).label,
    cell: (row) => <StatusBadge status={statusOf(row)} />,
  },
  { title: "Kind", width: "130px", optional: true, value: kindOf },
  { title: "Signs in with", width: "160px", optional: true, value: signInOf },
  {
    title: "Member of",
    optional: true,
    value: (row) => row.Groups.join(", "),
    cell: (row) => <GroupLinks names={row.Groups} />,
  },
  { title: "Description", optional: true, value: (row) => row.Description },
  {
    title: "Actions",
    width: "48px",
    cell: (row) => (
      <RemoveButton name={row.Name} denied={adminOnly()} onClick={() => remove(row)} />
    ),
  },
];

export function Users() {
  const kind = queryParam("kind");
  const isShown = (row: AccountRow) => !kind || row.isService === (kind === "services");
  return (
    <Page
      title="Users"
      actions={
        <>
          <CreateButton
            secondary
            noun="service account"
            denied={adminOnly()}
            onClick={createServiceAccount}
          />
          <CreateButton noun="user" denied={adminOnly()} onClick={createUser} />
        </>
      }
    >
      <Loaded of={useAccounts()}>
        {(rows) => (
          <Table
            noun="users"
            rows={sortBy(rows.filter(isShown), (row) => row.Name)}
            rowKey={(row) => row.ID}
            columns={COLUMNS}
            toolbar={<Segments label="Kind" param="kind" options={KINDS} />}
            empty={
              <Empty
                icon={User}
                title="No service accounts yet"
                command="swarm service-account create NAME"
              >
                A service account lets a task or a CI job use the API with its own grants.
              </Empty>
            }
          />
        )}
      </Loaded>
    </Page>
  );
}
