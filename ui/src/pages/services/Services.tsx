import { Boxes } from "lucide-preact";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { needsAttention, serviceStatus } from "@/live/status";
import { services, servicesById, tasksOf } from "@/live/store";
import { queryParam } from "@/router/location";
import { NewApplicationButton } from "../applications/NewApplicationButton";
import { ServiceTable } from "./ServiceTable";

export function Services() {
  const filter = queryParam("status");
  const rows = services.value.filter((service) => {
    if (!filter) return true;
    const status = serviceStatus(service, tasksOf(service));
    return filter === "attention" ? needsAttention(status) : status.tone === "busy";
  });
  const empty = services.value.length ? (
    <Empty icon={Boxes} title="No service is in this state" />
  ) : (
    <Empty
      icon={Boxes}
      title="No services yet"
      command="swarm service create --name web --publish 8080:80 nginx"
    >
      A service keeps a number of containers running. Choose “New application”, or run:
    </Empty>
  );
  const filters = (
    <Segments
      label="Status"
      param="status"
      options={[
        ["", "All"],
        ["attention", "Need attention"],
        ["changing", "Changing"],
      ]}
    />
  );
  return (
    <Page title="Services" actions={<NewApplicationButton from="image" />}>
      {servicesById.value ? (
        <ServiceTable rows={rows} empty={empty} toolbar={filters} />
      ) : (
        <Loading />
      )}
    </Page>
  );
}
