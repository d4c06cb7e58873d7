import { KeyRound, Smartphone } from "lucide-preact";
import type { Account as User } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { account } from "@/session/session";
import { Certificates } from "../credentials/Certificates";
import { Tokens } from "../credentials/Tokens";
import { type AccountRow, useAccess } from "../data";
import { ActionList, CollectionLink, GroupLinks } from "../parts";
import { kindOf, withoutPassword } from "../users/describe";
import { changePassword, disableTotp, enableTotp } from "./actions";

function SignInCard({ me }: { me: AccountRow }) {
  const denied = withoutPassword(me);
  return (
    <Card title="Signing in" flush>
      <ul class="items settings">
        <li>
          <div class="grow">
            <strong>Password</strong>
            <p class="muted">{denied ?? "Changing it ends your other sessions."}</p>
          </div>
          <Button small icon={KeyRound} denied={denied} onClick={changePassword}>
            Change password
          </Button>
        </li>
        <li>
          <div class="grow">
            <strong>Second factor</strong>{" "}
            {!denied && (
              <Badge tone={me.HasTOTP ? "good" : "plain"}>{me.HasTOTP ? "On" : "Off"}</Badge>
            )}
            <p class="muted">A code from an authenticator app (TOTP).</p>
          </div>
          <Button
            small
            icon={Smartphone}
            denied={denied}
            onClick={me.HasTOTP ? disableTotp : enableTotp}
          >
            {me.HasTOTP ? "Turn off TOTP" : "Set up TOTP"}
          </Button>
        </li>
      </ul>
    </Card>
  );
}

function Account({ me }: { me: AccountRow }) {
  return (
    <>
      <div class="columns">
        <Card title="Account">
          <Facts
            of={{
              Name: me.Name,
              Kind: kindOf(me),
              "Member of": <GroupLinks names={me.Groups} />,
              "Default collection": <CollectionLink path={me.DefaultCollection} />,
            }}
          />
        </Card>
        <SignInCard me={me} />
      </div>
      <Tokens owner={me} />
      <Certificates owner={me} />
    </>
  );
}

function Permissions() {
  const { IsAdmin, Permissions = [] } = account.value ?? {};
  if (IsAdmin) return <Notice>As an administrator, you may do everything.</Notice>;
  return (
    <>
      {Permissions.map(({ Collection, IsInherited, Actions }) => (
        <Card
          key={`${IsInherited} ${Collection}`}
          title={IsInherited ? `${Collection} and below` : `Only ${Collection}`}
        >
          <ActionList actions={Actions} />
        </Card>
      ))}
    </>
  );
}

export function Profile({ params: { tab } }: PageProps) {
  const user = useAccess<User>(account.value && path`/users/${account.value.ID}`);
  return (
    <Page
      title="Profile"
      tabs={[
        ["Account", "/ui/profile"],
        ["Permissions", "/ui/profile/permissions"],
      ]}
    >
      {tab === "permissions" ? (
        <Permissions />
      ) : (
        <Loaded of={user}>{(me) => <Account me={{ ...me, isService: false }} />}</Loaded>
      )}
    </Page>
  );
}
