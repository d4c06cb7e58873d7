// The volumes of a stack, and their backups.

import { Archive, Database } from "lucide-preact";
import { STACK_LABEL } from "@/api/labels";
import { useResource } from "@/api/resource";
import type { Service } from "@/api/wire";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { SetTable } from "../backups/Backups";
import { useBackups } from "../backups/data";
import { Jobs } from "../backups/Jobs";
import { MissingVolumes, TargetNotices } from "../backups/parts";
import { VolumeTables } from "../volumes/Volumes";

/** The stack's services, and the names of the volumes that they mount, also external ones. */
function useMounts(stack: string) {
  const query = { filters: { label: [`${STACK_LABEL}=${stack}`] } };
  const services = useResource<Service[]>("/services", { query, on: ["stack"] });
  const mounts = services.data?.flatMap(({ Spec }) => Spec.TaskTemplate.ContainerSpec.Mounts ?? []);
  const names = new Set(
    mounts?.flatMap(({ Type = "volume", Source }) => (Type === "volume" && Source) || []),
  );
  return { services, names };
}

export function StackVolumes({ stack }: { stack: string }) {
  const { names } = useMounts(stack);
  return (
    <VolumeTables
      isWanted={({ Name, Labels }) => names.has(Name) || Labels?.[STACK_LABEL] === stack}
      empty={
        <Empty icon={Database} title="No volumes">
          What the stack's tasks write outside a volume is lost when they are replaced.
        </Empty>
      }
    />
  );
}

export function StackBackups({ stack }: { stack: string }) {
  const { services, names } = useMounts(stack);
  const { jobs, sets, status } = useBackups();
  const own = sets.data?.filter(({ Name }) => names.has(Name)) ?? [];
  const ids = new Set(own.map(({ ID }) => ID));
  return (
    <Loaded of={services}>
      {(rows) => (
        <>
          <TargetNotices status={status.data} />
          <MissingVolumes services={rows.map(({ Spec }) => Spec.Name)} />
          <Loaded of={sets}>
            {() => (
              <SetTable
                rows={own}
                status={status.data}
                empty={
                  names.size ? undefined : (
                    <Empty icon={Archive} title="The stack has no volumes to back up" />
                  )
                }
              />
            )}
          </Loaded>
          <Jobs jobs={jobs.data?.filter(({ SetID }) => ids.has(SetID)) ?? []} sets={own} />
        </>
      )}
    </Loaded>
  );
}
