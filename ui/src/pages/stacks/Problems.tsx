import type { Problem } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { plural } from "@/lib/format";
import type { Findings } from "./check";
import { type Draft, isInEditor, MAIN_FILE } from "./draft";

interface Props {
  draft: Draft;
  findings: Findings;
  onPick: (line: number) => void;
}

function verdict({ draft, findings }: Props) {
  if (!draft.compose.trim()) return <Badge>Empty</Badge>;
  if (findings.draft !== draft) return <Badge tone="busy">Checking…</Badge>;
  if (findings.problems.length)
    return <Badge tone="bad">{plural(findings.problems.length, "error")}</Badge>;
  return <Badge tone="good">No errors</Badge>;
}

/** The status bar of the editor, with the errors and warnings. */
export function Problems(props: Props) {
  const row = (tone: string) => (problem: Problem, i: number) => (
    <li key={`${tone} ${i}`} class={`dotted ${tone}`}>
      {isInEditor(problem) ? (
        <button type="button" class="toned" onClick={() => props.onPick(problem.Line)}>
          Line {problem.Line}
        </button>
      ) : (
        problem.File !== MAIN_FILE && problem.File
      )}
      <span>{problem.Message}</span>
    </li>
  );
  return (
    <div class="problems" aria-live="polite">
      <div class="row">
        <code>{MAIN_FILE}</code>
        {verdict(props)}
        <small>Esc, then Tab leaves the editor</small>
      </div>
      <ul aria-label="Problems">
        {props.findings.problems.map(row("bad"))}
        {props.findings.warnings.map(row("warn"))}
      </ul>
    </div>
  );
}
