import { ArrowDown, ArrowUp, LogOut, Pause, Play, Tags } from "lucide-preact";
import type { ClusterNode } from "@/api/wire";
import { Labels, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { type Link, Page } from "@/components/Page";
import { Time } from "@/components/Time";
import { bytes, capitalize, cpus } from "@/lib/format";
import { nodeStatus } from "@/live/status";
import { nodeName, nodesById, tasksByNode } from "@/live/store";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { Inspect, Missing, RemoveButton } from "../common";
import { History } from "../history/History";
import { TaskTable } from "../tasks/TaskTable";
import { Usage } from "../usage/Usage";
import { UsedBy, type Uses, useUses } from "../uses";
import { activate, demote, drain, editLabels, pauseNode, promote, remove } from "./actions";
import { roleOf } from "./Nodes";
import { RebootButton, RebootNotice } from "./Reboots";

const LIST: Link = ["Nodes", "/ui/nodes"];

export function NodePage({ params: { id = "", tab } }: PageProps) {
  const node = nodesById.value?.get(id);
  const uses = useUses("node", id);
  if (!node) return <Missing noun="node" name={id} list={LIST} isKnown={nodesById.value} />;
  const base = href`/nodes/${id}`;
  return (
    <Page
      title={nodeName(id)}
      crumbs={[LIST]}
      badge={<StatusBadge status={nodeStatus(node)} />}
      subtitle={[roleOf(node), node.Status.Addr, node.Status.Message].filter(Boolean).join(" · ")}
      actions={<Actions node={node} uses={uses} />}
      tabs={[
        ["Details", base],
        ["Tasks", `${base}/tasks`],
        ["Inspect", `${base}/inspect`],
      ]}
    >
      <RebootNotice />
      {!tab && <History kind="node" id={id} name={nodeName(id)} />}
      {!tab && <Details node={node} />}
      {!tab && <UsedBy uses={uses} id={id} />}
      {tab === "tasks" && <Usage scope={{ node: id }} denied={denied("container.stats")} />}
      {tab === "tasks" && <TaskTable hideNode tasks={tasksByNode.value.get(id) ?? []} />}
      {tab === "inspect" && <Inspect path={path`/nodes/${id}`} version={node.Version.Index} />}
    </Page>
  );
}

function Actions({ node, uses }: { node: ClusterNode; uses: Uses }) {
  const reason = denied("node.update", node);
  const { Availability, Role } = node.Spec;
  const isManager = Role === "manager";
  return (
    <>
      {Availability === "active" ? (
        <Button icon={Pause} denied={reason} onClick={() => pauseNode(node)}>
          Pause
        </Button>
      ) : (
        <Button icon={Play} denied={reason} onClick={() => activate(node)}>
          Activate
        </Button>
      )}
      {Availability !== "drain" && (
        <Button icon={LogOut} denied={reason} onClick={() => drain(node)}>
          Drain
        </Button>
      )}
      <Button
        icon={isManager ? ArrowDown : ArrowUp}
        denied={uses.refusal(node.ID, "role")}
        onClick={() => (isManager ? demote : promote)(node)}
      >
        {isManager ? "Demote" : "Promote"}
      </Button>
      <RebootButton node={node.ID} />
      <RemoveButton denied={uses.refusal(node.ID)} onClick={() => remove(node)} />
    </>
  );
}

function Details({ node }: { node: ClusterNode }) {
  const { Platform, Resources, Engine } = node.Description ?? {};
  const share = (format: (amount: number) => string, total = 0, reserved = 0) =>
    node.Reserved ? `${format(total)}, ${format(reserved)} reserved` : format(total);
  return (
    <div class="columns">
      <Card title="Machine">
        <Facts
          of={{
            CPU: share(cpus, Resources?.NanoCPUs, node.Reserved?.NanoCPUs),
            Memory: share(bytes, Resources?.MemoryBytes, node.Reserved?.MemoryBytes),
            Platform: Platform && `${Platform.OS}/${Platform.Architecture}`,
            Version: Engine?.EngineVersion,
            Availability: capitalize(node.Spec.Availability),
            "Needs a reboot": node.Status.RebootNeeded,
            Collection: node.Collection,
            Joined: <Time at={node.CreatedAt} />,
            ID: <code>{node.ID}</code>,
            "Local objects": (
              <span class="row">
                <a href={href`/containers?node=${node.ID}`}>Containers</a>
                <a href={href`/volumes?node=${node.ID}`}>Volumes</a>
              </span>
            ),
          }}
        />
      </Card>
      <Card
        title="Labels"
        actions={
          <Button
            small
            icon={Tags}
            denied={denied("node.update", node)}
            onClick={() => editLabels(node)}
          >
            Edit labels
          </Button>
        }
      >
        <Facts
          of={{ Node: <Labels of={node.Spec.Labels} />, Engine: <Labels of={Engine?.Labels} /> }}
        />
      </Card>
    </div>
  );
}
