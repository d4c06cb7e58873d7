import type { Change } from "@/api/wire";
import { Badge, type Tone } from "@/components/Badge";
import { Diff } from "@/components/Diff";
import { Notice } from "@/components/Notice";
import { planDiff } from "@/lib/diff";
import { capitalize } from "@/lib/format";

const TONES: Record<Change["Action"], Tone> = {
  create: "good",
  update: "busy",
  remove: "bad",
  run: "busy",
};

/** The plan of a deployment, or the difference between two states of a stack. */
export function Changes({ changes }: { changes: Change[] }) {
  if (!changes.length) return <Notice>No changes.</Notice>;
  return (
    <ul class="items changes" aria-label="Changes">
      {changes.map(({ Kind, Name, Action, ReplacesTasks, NewContents = [], Details = [] }) => {
        const lines = [
          ...Details.flatMap(planDiff),
          ...NewContents.map((file) => `${file}: new content`),
        ];
        return (
          <li key={`${Kind} ${Name}`}>
            <div class="row">
              <Badge tone={TONES[Action]}>{capitalize(Action)}</Badge>
              <span>
                {Kind} <strong>{Name}</strong>
              </span>
              {ReplacesTasks && <Badge tone="warn">Replaces its tasks</Badge>}
            </div>
            {lines.length > 0 && <Diff lines={lines} />}
          </li>
        );
      })}
    </ul>
  );
}
