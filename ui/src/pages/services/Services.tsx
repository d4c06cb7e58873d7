import { Boxes } from "lucide-preact";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { isTroubled, statesOf, useApplications } from "@/live/applications";
import { services, servicesById } from "@/live/store";
import { queryParam } from "@/router/location";
import { NewApplicationButton } from "../applications/NewApplicationButton";
import { ServiceTable } from "./ServiceTable";

export function Services() {
  const filter = queryParam("status");
  const states = statesOf(useApplications().data);
  const rows = services.value.filter((service) => {
    if (!filter) return true;
    const state = states.get(service.ID)?.State;
    return filter === "attention" ? isTroubled(state) : state?.Tone === "busy";
  });
  const empty = services.value.length ? (
    <Empty icon={Boxes} title="No service is in this state" />
  ) : (
    <Empty icon={Boxes} title="No services yet">
      A service keeps a number of containers running. Choose “New application” to create one.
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
        <ServiceTable rows={rows} states={states} empty={empty} toolbar={filters} />
      ) : (
        <Loading />
      )}
    </Page>
  );
}
