import { UserPlus, Users } from "lucide-preact";
import type { Group } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../../common";
import { ObjectPage } from "../../ObjectPage";
import { oneOf, useAccounts, useGroups } from "../data";
import { GrantsCard } from "../grants/GrantTable";
import { Chips, EditButton, GroupLinks } from "../parts";
import { isTeam, organizationOf } from "../rules";
import { addMember, edit, remove, removeMember } from "./actions";
import { kindOf } from "./Teams";

function Members({ group, all }: { group: Group; all: Group[] }) {
  const accounts = useAccounts().data?.map(({ Name }) => Name) ?? [];
  const denied = adminOnly();
  return (
    <Table
      title={denied ? "Members that you can see" : "Members"}
      noun="members"
      prefix="members-"
      rows={group.Members}
      rowKey={(name) => name}
      toolbar={
        <Button small icon={UserPlus} denied={denied} onClick={() => addMember(group, accounts)}>
          Add member
        </Button>
      }
      columns={[
        {
          title: "Name",
          value: (name) => name,
          cell: (name) => <a href={href`/users/${name}`}>{name}</a>,
        },
        {
          title: "Actions",
          width: "48px",
          cell: (name) => (
            <RemoveButton
              name={name}
              denied={denied}
              onClick={() => removeMember(group, name, all)}
            />
          ),
        },
      ]}
      empty={<Empty icon={Users} title="No members yet" />}
    />
  );
}

export function TeamPage({ params: { name = "", tab } }: PageProps) {
  const groups = useGroups();
  const all = groups.data ?? [];
  const teams = all.map(({ Name }) => Name).filter((other) => other.startsWith(`${name}/`));
  const subjects = [name, organizationOf(name)];
  return (
    <ObjectPage
      of={oneOf(groups, (row) => row.Name === name, `team or organization ${name}`)}
      list={["Teams", "/ui/teams"]}
      base={href`/teams/${name}`}
      tab={tab}
      title={(group) => group.Name}
      badge={(group) => <Badge>{kindOf(group)}</Badge>}
      actions={(group) => (
        <>
          <EditButton denied={adminOnly()} onClick={() => edit(group)} />
          <RemoveButton denied={adminOnly()} onClick={() => remove(group)} />
        </>
      )}
    >
      {(group) => (
        <>
          <div class="columns">
            <Card title={kindOf(group)}>
              <Facts
                of={{
                  Description: group.Description,
                  Organization: isTeam(name) && <GroupLinks names={[organizationOf(name)]} />,
                  Teams: !isTeam(name) && <GroupLinks names={teams} />,
                  "Provider groups": group.ExternalGroups.length > 0 && (
                    <Chips of={group.ExternalGroups} />
                  ),
                  Created: <Time at={group.CreatedAt} />,
                  ID: <code>{group.ID}</code>,
                }}
              />
            </Card>
            <Members group={group} all={all} />
          </div>
          <GrantsCard
            select={(grants) => grants.filter(({ Subject }) => subjects.includes(Subject))}
            preset={{ subject: name }}
            hint={`A grant gives all members of ${name} a role on a collection.`}
          />
        </>
      )}
    </ObjectPage>
  );
}
