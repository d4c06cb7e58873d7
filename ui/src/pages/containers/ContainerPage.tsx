import { Play, RotateCw, Square } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Container } from "@/api/wire";
import { Labels, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Time } from "@/components/Time";
import { cli, flag } from "@/lib/command";
import { shortId } from "@/lib/format";
import { href, path } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { NodeLink, nodeReference, RemoveButton } from "../common";
import { POLL_MS } from "../local";
import { Logs } from "../logs/Logs";
import { ObjectPage } from "../ObjectPage";
import { NoTerminal } from "../terminal/TaskTerminal";
import { Terminal } from "../terminal/Terminal";
import { containerCommand, containerStatus, control, isUp, remove, type Target } from "./actions";

export function ContainerPage({ params: { node = "", id = "", tab } }: PageProps) {
  const targetOf = ({ Name, State }: Container): Target => ({
    node,
    id,
    name: Name.slice(1),
    state: State.Status,
  });
  return (
    <ObjectPage
      of={useResource<Container>(path`/containers/${id}/json`, {
        query: { node },
        everyMs: POLL_MS,
      })}
      list={["Containers", "/ui/containers"]}
      base={href`/containers/${node}/${id}`}
      tab={tab}
      title={(container) => targetOf(container).name}
      badge={({ State }) => <StatusBadge status={containerStatus(State.Status)} />}
      actions={(container) => <Actions container={container} target={targetOf(container)} />}
      tabs={{
        logs: (container) => (
          <Logs
            path={path`/containers/${id}/logs`}
            node={node}
            name={targetOf(container).name}
            command={containerCommand("logs --follow", targetOf(container))}
          />
        ),
        terminal: (container) => {
          const isRunning = container.State.Status === "running";
          const reason = isRunning
            ? denied("container.exec", container)
            : "The container is not running.";
          const command = (shell: string) =>
            cli("exec", flag("node", nodeReference(node)), targetOf(container).name, shell);
          return reason ? (
            <NoTerminal reason={reason} />
          ) : (
            <Terminal container={id} node={node} command={command} />
          );
        },
      }}
    >
      {(container) => <Details container={container} target={targetOf(container)} />}
    </ObjectPage>
  );
}

function Actions({ container, target }: { container: Container; target: Target }) {
  const button = (verb: "start" | "stop" | "restart") => ({
    denied: denied(`container.${verb}`, container),
    onClick: () => control(verb, target),
  });
  return (
    <>
      {isUp(target.state) ? (
        <>
          <Button icon={RotateCw} {...button("restart")}>
            Restart
          </Button>
          <Button icon={Square} {...button("stop")}>
            Stop
          </Button>
        </>
      ) : (
        <Button icon={Play} {...button("start")}>
          Start
        </Button>
      )}
      <RemoveButton denied={denied("container.remove", container)} onClick={() => remove(target)} />
    </>
  );
}

function Details({ container, target }: { container: Container; target: Target }) {
  const { State, Config, Mounts } = container;
  const ports = Object.entries(container.NetworkSettings.Ports ?? {}).flatMap(([port, bindings]) =>
    (bindings ?? []).map(({ HostPort }) => `${HostPort} → ${port}`),
  );
  return (
    <Card>
      <Facts
        of={{
          Node: <NodeLink id={target.node} />,
          Image: <code>{Config.Image}</code>,
          Command: <code>{[container.Path, ...(container.Args ?? [])].join(" ")}</code>,
          "Exit code": State.Status === "exited" && State.ExitCode,
          Error: State.Error,
          Ports: [...new Set(ports)].join(", "),
          Mounts: Mounts?.map(
            (mount) => `${mount.Name || mount.Source} → ${mount.Destination}`,
          ).join("\n"),
          "Restart policy": container.HostConfig.RestartPolicy?.Name,
          Collection: container.Collection ?? "/",
          Labels: <Labels of={Config.Labels} />,
          Created: <Time at={container.Created} />,
          Started: <Time at={State.StartedAt} />,
          ID: <code>{shortId(container.Id)}</code>,
        }}
      />
    </Card>
  );
}
