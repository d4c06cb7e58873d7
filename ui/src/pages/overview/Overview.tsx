import { Button } from "@/components/Button";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { nodes, servicesById } from "@/live/store";
import { adminOnly, denied } from "@/session/rights";
import { NewApplicationButton } from "../applications/NewApplicationButton";
import { Attention } from "./Attention";
import { Doctor } from "./Doctor";
import { Summary } from "./Summary";
import { TaskMap } from "./TaskMap";

// The map of a larger cluster would push the findings off the screen.
const MAP_FIRST_NODES_MAX = 10;

export function Overview() {
  const isSmall = nodes.value.length <= MAP_FIRST_NODES_MAX;
  const map = <TaskMap />;
  return (
    <Page
      title="Overview"
      actions={
        <>
          <Button href="/ui/stacks/-/new" denied={denied("stack.deploy")}>
            Deploy stack
          </Button>
          <NewApplicationButton />
        </>
      }
    >
      {servicesById.value ? (
        <>
          <Summary />
          {isSmall && map}
          <div class="columns">
            <Attention />
            {!adminOnly() && <Doctor />}
          </div>
          {!isSmall && map}
        </>
      ) : (
        <Loading />
      )}
    </Page>
  );
}
