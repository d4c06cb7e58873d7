import { Card } from "@/components/Card";
import { plural } from "@/lib/format";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { RemoveButton } from "../../common";
import { ObjectPage } from "../../ObjectPage";
import { oneOf, useRoles } from "../data";
import { GrantsCard } from "../grants/GrantTable";
import { HostAccessWarning } from "../grants/HostAccessWarning";
import { ActionList, EditButton } from "../parts";
import { changeDenied, edit, remove } from "./actions";
import { RoleBadge } from "./Roles";

export function RolePage({ params: { name = "", tab } }: PageProps) {
  return (
    <ObjectPage
      of={oneOf(useRoles(), (role) => role.Name === name, `role ${name}`)}
      list={["Roles", "/ui/roles"]}
      base={href`/roles/${name}`}
      tab={tab}
      title={(role) => role.Name}
      badge={(role) => <RoleBadge role={role} />}
      actions={(role) => (
        <>
          <EditButton denied={changeDenied(role)} onClick={() => edit(role)} />
          <RemoveButton denied={changeDenied(role)} onClick={() => remove(role)} />
        </>
      )}
    >
      {(role) => (
        <>
          <HostAccessWarning role={role} />
          <Card title={`Allows ${plural(role.Actions.length, "action")}`}>
            {role.Description && <p class="muted wrapped">{role.Description}</p>}
            <ActionList actions={role.Actions} />
          </Card>
          <GrantsCard
            select={(grants) => grants.filter(({ Role }) => Role === name)}
            preset={{ role: name }}
            hint="No grant that you can see has this role."
          />
        </>
      )}
    </ObjectPage>
  );
}
