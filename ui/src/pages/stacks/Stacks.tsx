import { Layers } from "lucide-preact";
import type { ServiceRow, Source } from "@/api/wire";
import { StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { shortUrl } from "@/lib/format";
import { sum } from "@/lib/lists";
import { isJob, serviceStatus, worstStatus } from "@/live/status";
import { servicesById, servicesByStack, tasksOf } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { NewApplicationButton } from "../applications/NewApplicationButton";
import { useSources } from "../git/data";
import { sourceStatus } from "../git/status";
import { AddressLinks } from "../proxy/Address";
import { Replicas } from "../services/ServiceTable";

export function summaryOf(name: string, services: readonly ServiceRow[], source?: Source) {
  const statuses = services.map((service) => serviceStatus(service, tasksOf(service)));
  const fromGit = source && sourceStatus(source);
  const lasting = services.filter((service) => !isJob(service));
  return {
    name,
    status: worstStatus(fromGit ? [...statuses, fromGit] : statuses),
    services: services.length,
    addresses: [...new Set(services.flatMap((service) => service.Addresses ?? []))],
    running: sum(lasting, (service) => service.Running),
    desired: sum(lasting, (service) => service.Desired),
    collections:
      [...new Set(services.map((service) => service.Collection || "/"))].join(", ") ||
      source?.Collection ||
      "",
    updatedMs: Math.max(0, ...services.map((service) => Date.parse(service.UpdatedAt))),
  };
}

export function Stacks() {
  const sources = new Map(useSources().map((source) => [source.Stack, source]));
  const names = [...new Set([...servicesByStack.value.keys(), ...sources.keys()])].sort();
  const rows = names.map((name) =>
    summaryOf(name, servicesByStack.value.get(name) ?? [], sources.get(name)),
  );
  const deploy = (
    <>
      <Button href="/ui/stacks/-/new" denied={denied("stack.deploy")}>
        Deploy stack
      </Button>
      <NewApplicationButton />
    </>
  );
  if (!servicesById.value) return <Loading />;
  return (
    <Page title="Stacks" actions={deploy}>
      <Table
        noun="stacks"
        rows={rows}
        rowKey={(stack) => stack.name}
        empty={
          <Empty
            icon={Layers}
            title="No stacks yet"
            command="swarm stack deploy -c compose.yaml shop"
          >
            A stack is the services, networks, secrets and configs of one compose file. Choose “New
            application” to deploy a repository, a compose file or an image, or run:
          </Empty>
        }
        columns={[
          {
            title: "Name",
            value: (stack) => stack.name,
            cell: ({ name }) => <a href={href`/stacks/${name}`}>{name}</a>,
          },
          {
            title: "Status",
            width: "152px",
            value: (stack) => stack.status.label,
            cell: (stack) => <StatusBadge status={stack.status} />,
          },
          {
            title: "Address",
            optional: true,
            value: (stack) => stack.addresses.map(shortUrl).join(", "),
            cell: (stack) => <AddressLinks urls={stack.addresses} />,
          },
          { title: "Services", width: "90px", optional: true, value: (stack) => stack.services },
          {
            title: "Tasks",
            width: "16%",
            value: (stack) => stack.running,
            cell: (stack) => <Replicas running={stack.running} desired={stack.desired} />,
          },
          {
            title: "Collection",
            width: "14%",
            optional: true,
            value: (stack) => stack.collections,
          },
          {
            title: "Updated",
            width: "140px",
            optional: true,
            value: (stack) => stack.updatedMs,
            cell: (stack) => <Time at={stack.updatedMs / 1000} />,
          },
        ]}
      />
    </Page>
  );
}
