// Where users may place workloads without a grant.

import { Pencil } from "lucide-preact";
import { post } from "@/api/client";
import type { AccessSettings } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { filledIn } from "@/components/initial";
import { Loaded } from "@/components/Notice";
import { cli } from "@/lib/command";
import { checked, toggle } from "@/lib/edits";
import { ACCESS, useAccess } from "../data";

function edit(settings: AccessSettings): void {
  openAction({
    title: "Nodes that need no grant",
    verb: "Save",
    description: "Tasks leave the nodes that their service may no longer use.",
    fields: filledIn(
      {
        shared: { label: "The workers in /Shared", kind: "checkbox" },
        managers: { label: "The managers, even if there are workers", kind: "checkbox" },
      },
      {
        shared: checked(settings.ScheduleOnShared ?? false),
        managers: checked(settings.ScheduleOnManagers ?? false),
      },
    ),
    command: ({ shared, managers }) =>
      cli(
        "access update",
        toggle("schedule-on-shared", shared),
        toggle("schedule-on-managers", managers),
      ),
    acceptFlag: "--force",
    run: async ({ shared, managers }) => {
      await post(`${ACCESS}/settings`, {
        ScheduleOnShared: Boolean(shared),
        ScheduleOnManagers: Boolean(managers),
      });
    },
  });
}

function onManagers({ ScheduleOnShared, ScheduleOnManagers }: AccessSettings): string {
  if (ScheduleOnManagers) return "Open to all users";
  return ScheduleOnShared ? "Open to all users while there is no worker" : "Only with a grant";
}

export function Scheduling() {
  return (
    <Loaded of={useAccess<AccessSettings>("/settings")}>
      {(settings) => (
        <Card
          title="Nodes for users’ workloads"
          actions={
            <Button small icon={Pencil} onClick={() => edit(settings)}>
              Edit
            </Button>
          }
        >
          <Facts
            of={{
              "Workers in /Shared": settings.ScheduleOnShared
                ? "Open to all users"
                : "Only with a grant",
              Managers: onManagers(settings),
            }}
          />
        </Card>
      )}
    </Loaded>
  );
}
