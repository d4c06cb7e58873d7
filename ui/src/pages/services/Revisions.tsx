import { Undo2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { ServiceRevision, ServiceRow } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Diff } from "@/components/Diff";
import { Loaded } from "@/components/Notice";
import { Time } from "@/components/Time";
import { specDiff } from "@/lib/diff";
import { shortImage } from "@/lib/format";
import { isJob } from "@/live/status";
import { path } from "@/router/match";
import { denied } from "@/session/rights";
import { rollBack } from "./actions";

export function Revisions({ service }: { service: ServiceRow }) {
  const history = useResource<ServiceRevision[]>(path`/services/${service.ID}/history`, {
    version: service.Version,
  });
  const present = history.data?.find((revision) => revision.IsPresent)?.Spec.TaskTemplate ?? {};
  return (
    <Loaded of={history}>
      {(revisions) =>
        revisions.map(({ Version, CreatedAt, IsPresent, Spec }, i) => {
          const older = revisions[i + 1];
          const changes = older ? specDiff(older.Spec.TaskTemplate, Spec.TaskTemplate) : [];
          const action = IsPresent ? (
            <Badge tone="good">Current</Badge>
          ) : (
            !isJob(service) && (
              <Button
                small
                icon={Undo2}
                denied={denied("service.update", service)}
                onClick={() => rollBack(service, present, Spec.TaskTemplate, Version)}
              >
                Roll back to {Version}
              </Button>
            )
          );
          return (
            <Card key={Version} title={`Version ${Version}`} actions={action}>
              <p class="muted">
                <Time at={CreatedAt} /> · {shortImage(Spec.TaskTemplate.ContainerSpec.Image)}
                {!older && " · the oldest version that is kept"}
              </p>
              {changes.length > 0 && <Diff lines={changes} />}
            </Card>
          );
        })
      }
    </Loaded>
  );
}
