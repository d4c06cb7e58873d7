import { Plus, Webhook } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { AlertSettings as Settings } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded, Notice } from "@/components/Notice";
import { Table } from "@/components/Table";
import { RemoveButton } from "../common";
import { allowTarget, disallowTarget, setHeartbeat, stopHeartbeat } from "./actions";
import { POLL, SETTINGS } from "./api";

export function AlertSettings() {
  return (
    <Loaded of={useResource<Settings>(SETTINGS, POLL)}>
      {({ Heartbeat, HeartbeatError, AllowedTargets }) => (
        <>
          {HeartbeatError && (
            <Notice tone="bad" title="The heartbeat fails">
              {HeartbeatError}
            </Notice>
          )}
          <Card
            title="Heartbeat"
            actions={
              <>
                <Button small onClick={setHeartbeat}>
                  Set URL
                </Button>
                {Heartbeat && (
                  <Button small onClick={stopHeartbeat}>
                    Turn off
                  </Button>
                )}
              </>
            }
          >
            <p>
              {Heartbeat
                ? `The leader calls a URL at ${Heartbeat} every minute.`
                : "Off. A heartbeat lets an outside monitor notice a cluster that is entirely dead."}
            </p>
          </Card>
          <Table
            title="Targets allowed for teams"
            noun="targets"
            rows={AllowedTargets}
            rowKey={(target) => target}
            toolbar={
              <Button small icon={Plus} onClick={allowTarget}>
                Allow target
              </Button>
            }
            empty={
              <Empty icon={Webhook} title="No target is allowed">
                Only administrators can add channels until a target is listed here.
              </Empty>
            }
            columns={[
              { title: "Target", value: (target) => target },
              {
                title: "Actions",
                width: "48px",
                cell: (target) => (
                  <RemoveButton name={target} onClick={() => disallowTarget(target)} />
                ),
              },
            ]}
          />
        </>
      )}
    </Loaded>
  );
}
