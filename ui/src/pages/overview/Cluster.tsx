import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { nodes, servicesById } from "@/live/store";
import { adminOnly } from "@/session/rights";
import { Doctor } from "./Doctor";
import { Summary } from "./Summary";
import { TaskMap } from "./TaskMap";

// The map of a larger cluster would push the findings off the screen.
const MAP_FIRST_NODES_MAX = 10;

export function Cluster() {
  const isSmall = nodes.value.length <= MAP_FIRST_NODES_MAX;
  const map = <TaskMap />;
  return (
    <Page title="Cluster">
      {servicesById.value ? (
        <>
          <Summary />
          {isSmall && map}
          {!adminOnly() && <Doctor />}
          {!isSmall && map}
        </>
      ) : (
        <Loading />
      )}
    </Page>
  );
}
