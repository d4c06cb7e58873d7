import { GitBranch, Settings, Unlink } from "lucide-preact";
import type { Source } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Code, CopyButton } from "@/components/Code";
import { Empty } from "@/components/Empty";
import { Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { durationText } from "@/lib/units";
import { servicesByStack } from "@/live/store";
import { href } from "@/router/match";
import { AddressLinks } from "../proxy/Address";
import { follow, switchToGit, unfollow } from "./actions";
import { describeRef, shortCommit } from "./status";

interface Props {
  stack: string;
  source: Source | null;
  denied: string | undefined;
}

export function SourceSettings({ stack, source, denied }: Props) {
  if (!source) {
    const action = (
      <Button kind="primary" denied={denied} onClick={() => switchToGit(stack)}>
        Follow a repository
      </Button>
    );
    return (
      <Card flush>
        <Empty icon={GitBranch} title="This stack follows no repository" action={action}>
          With one, the cluster builds and deploys each new commit.
        </Empty>
      </Card>
    );
  }
  const actions = !source.Parent && (
    <>
      <Button small icon={Settings} denied={denied} onClick={() => follow(stack, source)}>
        Settings
      </Button>
      <Button small icon={Unlink} denied={denied} onClick={() => unfollow(source)}>
        Stop following
      </Button>
    </>
  );
  return (
    <>
      <div class="columns">
        <Card title="Repository" actions={actions}>
          <Facts
            of={{
              Address: <code>{source.URL}</code>,
              Follows: describeRef(source),
              "Preview of": source.Parent && (
                <a href={href`/stacks/${source.Parent}/git`}>{source.Parent}</a>
              ),
              Directory: source.Directory,
              "Compose files": source.Files.join("\n"),
              Meaning: source.Compose && "Docker Compose's",
              "Deployed commit": source.Commit && <code>{shortCommit(source.Commit)}</code>,
              Checked: `Every ${durationText(source.IntervalSeconds)}`,
              "Access token": source.HasToken && "Stored",
              "Deploy key": source.DeployKey && <Code text={source.DeployKey} />,
              "Host keys": source.HostKeys.length > 0 && <code>{source.HostKeys.join("\n")}</code>,
              "Deploys as": source.Account,
            }}
          />
        </Card>
        {!source.Parent && <Webhook source={source} />}
      </div>
      {source.Previews && <Previews source={source} />}
    </>
  );
}

function Webhook({ source }: { source: Source }) {
  return (
    <Card title="Webhook">
      <p class="muted">
        Add it to the repository at GitHub, GitLab or Gitea, for push events. A push is then
        deployed at once.
      </p>
      <Facts
        of={{
          URL: source.WebhookURL ? (
            <Code text={source.WebhookURL} />
          ) : (
            "It needs a route of the stack."
          ),
          Secret: source.WebhookSecret && (
            <span class="row">
              Hidden <CopyButton text={source.WebhookSecret} label="Copy the webhook's secret" />
            </span>
          ),
        }}
      />
    </Card>
  );
}

function Previews({ source }: { source: Source }) {
  const addressesOf = (stack: string) =>
    servicesByStack.value.get(stack)?.flatMap(({ Addresses = [] }) => Addresses) ?? [];
  return (
    <>
      {source.WaitingBranches.length > 0 && (
        <Notice tone="warn" title={`The limit of ${source.PreviewsMax} previews is reached`}>
          These branches wait: {source.WaitingBranches.join(", ")}
        </Notice>
      )}
      <Table
        noun="previews"
        title={`Previews of ${source.Previews}`}
        rows={source.PreviewStacks}
        rowKey={(row) => row.Stack}
        empty={<Empty icon={GitBranch} title="No branch matches" />}
        columns={[
          {
            title: "Branch",
            value: (row) => row.Branch,
            cell: (row) => <a href={href`/stacks/${row.Stack}/deployments`}>{row.Branch}</a>,
          },
          {
            title: "Address",
            value: (row) => row.Host,
            cell: (row) => <AddressLinks urls={addressesOf(row.Stack)} />,
          },
          { title: "State", width: "110px", value: (row) => capitalize(row.State) },
          {
            title: "Expires",
            width: "130px",
            optional: true,
            value: (row) => row.ExpiresAt,
            cell: (row) => <Time at={row.ExpiresAt} />,
          },
        ]}
      />
    </>
  );
}
