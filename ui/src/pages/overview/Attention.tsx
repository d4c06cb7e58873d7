import { CircleCheck } from "lucide-preact";
import { StatusBadge } from "@/components/Badge";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { needsAttention, serviceProblem, serviceStatus } from "@/live/status";
import { services, tasksOf } from "@/live/store";
import { href } from "@/router/match";

const SHOWN_MAX = 6;

export function Attention() {
  const troubled = services.value.filter((s) => needsAttention(serviceStatus(s, tasksOf(s))));
  return (
    <Card
      title="Services that need attention"
      flush
      actions={
        troubled.length > SHOWN_MAX && (
          <a href="/ui/services?status=attention">Show all {troubled.length}</a>
        )
      }
    >
      {troubled.length ? (
        <ul class="items">
          {troubled.slice(0, SHOWN_MAX).map((service) => (
            <li key={service.ID}>
              <div class="grow">
                <a href={href`/services/${service.Name}`}>
                  <strong>{service.Name}</strong>
                </a>
                <p class="muted">
                  {serviceProblem(service, tasksOf(service)) ?? service.UpdateMessage}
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
