import type { Role } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { href } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../../common";
import { useRoles } from "../data";
import { CreateButton } from "../parts";
import { changeDenied, create, remove } from "./actions";

const kindOf = (role: Role) => (role.IsBuiltIn ? "Built in" : "Custom");

export function RoleBadge({ role }: { role: Role }) {
  return <Badge tone={role.IsBuiltIn ? "plain" : "busy"}>{kindOf(role)}</Badge>;
}

const COLUMNS: Column<Role>[] = [
  {
    title: "Name",
    value: (role) => role.Name,
    cell: (role) => <a href={href`/roles/${role.Name}`}>{role.Name}</a>,
  },
  { title: "Kind", width: "100px", value: kindOf, cell: (role) => <RoleBadge role={role} /> },
  { title: "Permissions", width: "110px", optional: true, value: (role) => role.Actions.length },
  { title: "Description", width: "50%", optional: true, value: (role) => role.Description },
  {
    title: "Actions",
    width: "48px",
    cell: (role) =>
      !role.IsBuiltIn && (
        <RemoveButton name={role.Name} denied={changeDenied(role)} onClick={() => remove(role)} />
      ),
  },
];

export function Roles() {
  return (
    <Page
      title="Roles"
      subtitle="A role is a set of actions that a grant allows."
      actions={<CreateButton noun="role" denied={adminOnly()} onClick={create} />}
    >
      <Loaded of={useRoles()}>
        {(rows) => (
          <Table
            noun="roles"
            rows={rows}
            rowKey={(role) => role.ID}
            columns={COLUMNS}
            empty={null}
          />
        )}
      </Loaded>
    </Page>
  );
}
