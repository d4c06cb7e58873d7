import { Ban, CircleCheck, KeyRound, ScrollText, Smartphone } from "lucide-preact";
import { withQuery } from "@/api/client";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Time } from "@/components/Time";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { adminOnly } from "@/session/rights";
import { RemoveButton } from "../../common";
import { ObjectPage } from "../../ObjectPage";
import { Certificates } from "../credentials/Certificates";
import { Tokens } from "../credentials/Tokens";
import { type AccountRow, oneOf, useAccounts, useCollections } from "../data";
import { GrantsCard } from "../grants/GrantTable";
import { CollectionLink, EditButton, GroupLinks } from "../parts";
import { grantsOf } from "../rules";
import { edit, remove, resetTotp, setPassword, toggleDisabled } from "./actions";
import { kindOf, signInOf, statusOf, withoutPassword } from "./describe";

function Actions({ account }: { account: AccountRow }) {
  const collections = useCollections().data?.map(({ Path }) => Path) ?? [];
  const denied = adminOnly();
  return (
    <>
      <EditButton denied={denied} onClick={() => edit(account, collections)} />
      {!account.isService && (
        <Button
          icon={KeyRound}
          denied={denied ?? withoutPassword(account)}
          onClick={() => setPassword(account)}
        >
          Set password
        </Button>
      )}
      {account.HasTOTP && (
        <Button icon={Smartphone} denied={denied} onClick={() => resetTotp(account)}>
          Reset TOTP
        </Button>
      )}
      <Button
        icon={account.IsDisabled ? CircleCheck : Ban}
        denied={denied}
        onClick={() => toggleDisabled(account)}
      >
        {account.IsDisabled ? "Enable" : "Disable"}
      </Button>
      <RemoveButton denied={denied} onClick={() => remove(account)} />
    </>
  );
}

export function UserPage({ params: { name = "", tab } }: PageProps) {
  return (
    <ObjectPage
      of={oneOf(useAccounts(), (row) => row.Name === name, `account ${name}`)}
      list={["Users", "/ui/users"]}
      base={href`/users/${name}`}
      tab={tab}
      tabs={{
        credentials: (account) => (
          <>
            <Tokens owner={account} />
            <Certificates owner={account} />
          </>
        ),
      }}
      title={(account) => account.Name}
      badge={(account) => <StatusBadge status={statusOf(account)} />}
      actions={(account) => <Actions account={account} />}
    >
      {(account) => (
        <>
          <Card
            title={kindOf(account)}
            actions={
              <Button
                small
                icon={ScrollText}
                denied={adminOnly()}
                href={withQuery("/ui/audit", { user: name })}
              >
                Activity
              </Button>
            }
          >
            <Facts
              of={{
                Description: account.Description,
                "Signs in with": signInOf(account),
                "Member of": <GroupLinks names={account.Groups} />,
                "Default collection": account.DefaultCollection && (
                  <CollectionLink path={account.DefaultCollection} />
                ),
                Created: <Time at={account.CreatedAt} />,
                ID: <code>{account.ID}</code>,
              }}
            />
          </Card>
          <GrantsCard
            select={(grants) => grantsOf(account, grants)}
            preset={{ subject: name }}
            hint={
              account.IsAdmin
                ? "An administrator needs none."
                : `Neither ${name} nor any of their teams has a grant.`
            }
          />
        </>
      )}
    </ObjectPage>
  );
}
