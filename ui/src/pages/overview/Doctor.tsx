import { RefreshCw, Stethoscope } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Check } from "@/api/wire";
import { Badge, type Tone } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { capitalize, plural } from "@/lib/format";
import { nodeStatus } from "@/live/status";
import { nodes } from "@/live/store";

// The checks reach every node, so they are not repeated often.
const REPEAT_MS = 120_000;
const GRADES: [grade: string, tone: Tone][] = [
  ["failure", "bad"],
  ["warning", "warn"],
  ["advice", "plain"],
];

export function Doctor() {
  const version = nodes.value.map((node) => nodeStatus(node).label + node.Spec.Role).join();
  const checks = useResource<Check[]>("/doctor/v1/cluster", { everyMs: REPEAT_MS, version });
  return (
    <Card
      title="Doctor"
      flush
      actions={
        <Button kind="quiet" small icon={RefreshCw} label="Check again" onClick={checks.reload} />
      }
    >
      <Loaded of={checks}>{(all) => <Findings checks={all} />}</Loaded>
    </Card>
  );
}

function Findings({ checks }: { checks: Check[] }) {
  if (checks.every((check) => check.Grade === "ok")) {
    return <Empty icon={Stethoscope} title={`All ${plural(checks.length, "check")} passed`} />;
  }
  return (
    <ul class="items">
      {GRADES.flatMap(([grade, tone]) =>
        checks
          .filter((check) => check.Grade === grade)
          .map(({ What, Remedy, Nodes }) => (
            <li key={`${Nodes} ${What}`}>
              <details class="grow">
                <summary>
                  {Nodes?.length ? <strong>{Nodes.join(", ")}: </strong> : null}
                  {Nodes?.length ? What : capitalize(What)}
                </summary>
                <p class="muted">{capitalize(Remedy ?? "")}</p>
              </details>
              <Badge tone={tone}>{capitalize(grade)}</Badge>
            </li>
          )),
      )}
    </ul>
  );
}
