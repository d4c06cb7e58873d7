import type { Source } from "@/api/wire";
import { Button } from "@/components/Button";
import { Code } from "@/components/Code";
import { Notice } from "@/components/Notice";
import { capitalize } from "@/lib/format";
import { Changes } from "../stacks/Changes";
import { follow, redeploy } from "./actions";

const IDLE: Partial<Record<Source["State"], string>> = {
  stopped:
    "The stack's services were removed by hand, so no push is deployed. “Deploy again” resumes.",
  "awaiting-takeover": "This cluster was restored, and deploys no push until it takes over.",
};

const DRIFT: Record<Source["DriftCause"], string> = {
  "": "The stack was changed by hand, and differs from its commit",
  failure: "The commit has failed, so an earlier version runs",
  rollback: "The stack was rolled back, and differs from its commit",
};

/** Why a stack is not what its repository says. */
export function SourceNotices({ source, denied }: { source: Source; denied: string | undefined }) {
  const actions = !source.Parent && (
    <>
      <Button small denied={denied} onClick={() => follow(source.Stack, source)}>
        Git settings
      </Button>
      <Button small denied={denied} onClick={() => redeploy(source)}>
        Try again
      </Button>
    </>
  );
  return (
    <>
      {IDLE[source.State] && <Notice tone="warn">{IDLE[source.State]}</Notice>}
      {source.Error && (
        <Notice tone="warn" title="The repository cannot be read" actions={actions}>
          <p>{capitalize(source.Error)}</p>
          {source.DeployKey && (
            <>
              <p>The repository needs this deploy key, with read access:</p>
              <Code text={source.DeployKey} />
            </>
          )}
        </Notice>
      )}
      {source.ReportError && (
        <Notice tone="warn" title="The result was not reported at its commit">
          {capitalize(source.ReportError)}
        </Notice>
      )}
      {source.Warnings.length > 0 && (
        <Notice tone="warn">{source.Warnings.map(capitalize).join("\n")}</Notice>
      )}
      {source.Drift.length > 0 && source.LastDeployment?.State !== "running" && (
        <Notice tone="warn" title={DRIFT[source.DriftCause]}>
          <details>
            <summary>The next deployment undoes these changes</summary>
            <Changes changes={source.Drift} />
          </details>
        </Notice>
      )}
    </>
  );
}
