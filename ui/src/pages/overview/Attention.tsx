import { CircleCheck } from "lucide-preact";
import { StatusBadge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { capitalize } from "@/lib/format";
import {
  isUpdating,
  needsAttention,
  serviceProblem,
  serviceStatus,
  updateProgress,
} from "@/live/status";
import { services, tasksOf } from "@/live/store";
import { href } from "@/router/match";

const SHOWN_MAX = 6;

export function Attention() {
  const troubled = services.value.filter((s) => needsAttention(serviceStatus(s, tasksOf(s))));
  const updating = services.value.filter((s) => isUpdating(s) && !troubled.includes(s));
  const shown = [...troubled, ...updating].slice(0, SHOWN_MAX);
  return (
    <Card
      title="Failing and changing services"
      flush
      actions={
        troubled.length > SHOWN_MAX && (
          <a href="/ui/services?status=attention">Show all {troubled.length}</a>
        )
      }
    >
      {shown.length ? (
        <ul class="items">
          {shown.map((service) => (
            <li key={service.ID}>
              <div class="grow">
                <a href={href`/services/${service.Name}`}>
                  <strong>{service.Name}</strong>
                </a>
                <p class="muted">
                  {capitalize(
                    serviceProblem(service, tasksOf(service)) ??
                      updateProgress(service, tasksOf(service)),
                  )}
                </p>
              </div>
              <StatusBadge status={serviceStatus(service, tasksOf(service))} />
            </li>
          ))}
        </ul>
      ) : (
        <Empty icon={CircleCheck} title="No service is failing" />
      )}
    </Card>
  );
}
