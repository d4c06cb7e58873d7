import { ChevronsUpDown, RotateCw, ScrollText } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { ServiceRow } from "@/api/wire";
import { Meter, StatusBadge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { shortImage, shortUrl } from "@/lib/format";
import { isJob, portsText, serviceStatus } from "@/live/status";
import { tasksOf } from "@/live/store";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { AddressLinks } from "../proxy/Address";
import { cannotScale, restart, scale } from "./actions";

const statusOf = (service: ServiceRow) => serviceStatus(service, tasksOf(service));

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
  empty: ComponentChildren;
  toolbar?: ComponentChildren;
}

export function ServiceTable(props: Props) {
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
          width: "152px",
          value: (service) => statusOf(service).label,
          cell: (service) => <StatusBadge status={statusOf(service)} />,
        },
        {
          title: "Tasks",
          width: "15%",
          value: (service) => service.Running ?? 0,
          cell: (service) =>
            isJob(service) ? (
              <span class="muted">{service.Completed ?? 0} done</span>
            ) : (
              <Replicas running={service.Running} desired={service.Desired} />
            ),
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
        denied={denied("service.update", service)}
        onClick={() => restart(service)}
      />
    </>
  );
}
