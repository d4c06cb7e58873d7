import { Users } from "lucide-preact";
import type { Group } from "@/api/wire";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { href } from "@/router/match";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../../common";
import { useGroups } from "../data";
import { CreateButton } from "../parts";
import { inTreeOrder, isTeam } from "../rules";
import { create, remove } from "./actions";

export const kindOf = ({ Name }: Group) => (isTeam(Name) ? "Team" : "Organization");

export function groupColumns(): (Column<Group> | false)[] {
  return [
    {
      title: "Name",
      value: (row) => row.Name,
      cell: (row) => <a href={href`/teams/${row.Name}`}>{row.Name}</a>,
    },
    { title: "Kind", width: "120px", value: kindOf },
    // Other users do not see who else is a member.
    !adminOnly() && { title: "Members", optional: true, value: (row) => row.Members.join(", ") },
    { title: "Description", optional: true, value: (row) => row.Description },
    {
      title: "Actions",
      width: "48px",
      cell: (row) => (
        <RemoveButton name={row.Name} denied={adminOnly()} onClick={() => remove(row)} />
      ),
    },
  ];
}

export function Teams() {
  const groups = useGroups();
  const organizations = groups.data?.map(({ Name }) => Name).filter((name) => !isTeam(name));
  const denied = adminOnly();
  return (
    <Page
      title="Teams"
      subtitle={denied && "The organizations and teams of which you are a member."}
      actions={
        <>
          <CreateButton
            secondary
            noun="organization"
            denied={denied}
            onClick={() => create("org")}
          />
          <CreateButton noun="team" denied={denied} onClick={() => create("team", organizations)} />
        </>
      }
    >
      <Loaded of={groups}>
        {(rows) => (
          <Table
            noun="teams"
            rows={inTreeOrder(rows, (row) => row.Name)}
            rowKey={(row) => row.ID}
            columns={groupColumns()}
            empty={
              denied ? (
                <Empty icon={Users} title="You are in no team">
                  An administrator can add you to one.
                </Empty>
              ) : (
                <Empty icon={Users} title="No teams yet" command="swarm org create NAME">
                  Create an organization, and then its teams. A grant to a team holds for all its
                  members.
                </Empty>
              )
            }
          />
        )}
      </Loaded>
    </Page>
  );
}
