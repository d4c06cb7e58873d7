import { Plus } from "lucide-preact";
import { Button } from "@/components/Button";
import { Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { servicesById } from "@/live/store";
import { adminOnly, denied } from "@/session/rights";
import { Attention } from "./Attention";
import { Doctor } from "./Doctor";
import { Summary } from "./Summary";
import { TaskMap } from "./TaskMap";

export function Overview() {
  return (
    <Page
      title="Overview"
      actions={
        <Button kind="primary" icon={Plus} href="/ui/stacks/-/new" denied={denied("stack.deploy")}>
          Deploy stack
        </Button>
      }
    >
      {servicesById.value ? (
        <>
          <Summary />
          <TaskMap />
          <div class="columns">
            <Attention />
            {!adminOnly() && <Doctor />}
          </div>
        </>
      ) : (
        <Loading />
      )}
    </Page>
  );
}
