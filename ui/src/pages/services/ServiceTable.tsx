import { ChevronsUpDown, RotateCw, ScrollText } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { ServiceRow } from "@/api/wire";
import { Meter, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { shortImage, shortUrl } from "@/lib/format";
import { type States, toStatus } from "@/live/applications";
import { isJob, portsText } from "@/live/status";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { formatMoment } from "../history/HistoryChart";
import { AddressLinks } from "../proxy/Address";
import { cannotRestart, cannotScale, restart, scale } from "./actions";

export function Replicas({ running = 0, desired = 0 }: { running?: number; desired?: number }) {
  return (
    <span class="metered">
      {running}/{desired}
      <Meter value={running} of={desired} tone={running < desired ? "warn" : "good"} />
    </span>
  );
}

interface Props {
  rows: readonly ServiceRow[];
  states: States;
  empty: ComponentChildren;
  toolbar?: ComponentChildren;
}

/** How many tasks run; for a job, when it runs next or how many have completed. */
export function TaskCount({ service, states }: { service: ServiceRow; states: States }) {
  const { RunsOnce = isJob(service), NextRunAt } = states.get(service.ID) ?? {};
  if (!RunsOnce) return <Replicas running={service.Running} desired={service.Desired} />;
  if (service.Running) return <span class="muted">{service.Running} running</span>;
  if (!NextRunAt) return <span class="muted">{service.Completed ?? 0} done</span>;
  return <span class="muted">Next at {formatMoment(Date.parse(NextRunAt) / 1000)}</span>;
}

export function ServiceTable({ states, ...props }: Props) {
  const statusOf = (service: ServiceRow) => toStatus(states.get(service.ID)?.State);
  return (
    <Table
      {...props}
      noun="services"
      rowKey={(service) => service.ID}
      columns={[
        {
          title: "Name",
          value: (service) => service.Name,
          cell: ({ Name }) => <a href={href`/services/${Name}`}>{Name}</a>,
        },
        {
          title: "Status",
          width: "160px",
          value: (service) => statusOf(service).label,
          cell: (service) => <StatusBadge status={statusOf(service)} />,
        },
        {
          title: "Tasks",
          width: "15%",
          value: (service) => service.Running ?? 0,
          cell: (service) => <TaskCount service={service} states={states} />,
        },
        {
          title: "Image",
          optional: true,
          value: (service) => shortImage(service.Image),
          cell: (service) => <code>{shortImage(service.Image)}</code>,
        },
        {
          title: "Address",
          optional: true,
          value: ({ Addresses = [], Ports }) =>
            [...Addresses.map(shortUrl), portsText(Ports)].filter(Boolean).join(", "),
          cell: ({ Addresses, Ports }) =>
            Addresses ? <AddressLinks urls={Addresses} /> : portsText(Ports),
        },
        {
          title: "Updated",
          width: "124px",
          optional: true,
          value: (service) => Date.parse(service.UpdatedAt),
          cell: (service) => <Time at={service.UpdatedAt} />,
        },
        { title: "Actions", width: "108px", optional: true, cell: rowActions },
      ]}
    />
  );
}

function rowActions(service: ServiceRow) {
  const look = { kind: "quiet", small: true } as const;
  return (
    <>
      <Button
        {...look}
        icon={ScrollText}
        label={`Logs of ${service.Name}`}
        href={href`/services/${service.Name}/logs`}
        denied={denied("service.logs", service)}
      />
      <Button
        {...look}
        icon={ChevronsUpDown}
        label={`Scale ${service.Name}`}
        denied={cannotScale(service)}
        onClick={() => scale(service)}
      />
      <Button
        {...look}
        icon={RotateCw}
        label={`Restart ${service.Name}`}
        denied={cannotRestart(service)}
        onClick={() => restart(service)}
      />
    </>
  );
}
