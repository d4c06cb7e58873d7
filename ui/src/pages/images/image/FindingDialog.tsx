import { EyeOff, Undo2 } from "lucide-preact";
import type { Finding, PlatformScan } from "@/api/wire";
import { Button } from "@/components/Button";
import { Facts } from "@/components/Card";
import { closeDialog, Dialog } from "@/components/Dialog";
import { Notice } from "@/components/Notice";
import { Time } from "@/components/Time";
import { shortId } from "@/lib/format";
import { navigate } from "@/router/location";
import { href } from "@/router/match";
import { denied } from "@/session/rights";
import { Chips } from "../../access/parts";
import { repositoryOf } from "../names";
import { dismiss, undismiss } from "../scanning/dismissing";
import { Severity } from "../scanning/Severity";

export interface Subject {
  image: string;
  scan: PlatformScan;
  /** Why the user may not dismiss the findings of this image. */
  dismissDenied?: string;
}

export function FindingDialog({
  image,
  scan,
  dismissDenied,
  finding,
}: Subject & { finding: Finding }) {
  const { ID, Dismissal, Score } = finding;
  const layer = scan.Layers.findIndex(({ Digest }) => Digest === finding.Layer);
  const showAll = () => {
    closeDialog();
    navigate(href`/vulnerabilities/${ID}`);
  };
  return (
    <Dialog title={ID} wide>
      <div class="dialog-body">
        {finding.Summary && <div class="wrapped">{finding.Summary}</div>}
        {finding.Approximate && (
          <Notice>
            This match is approximate: the advisory may be about another build of the package.
          </Notice>
        )}
        {Dismissal && (
          <Notice title={`Dismissed by ${Dismissal.Author}`}>
            {Dismissal.Reason} (expires <Time at={Dismissal.ExpiresAt} />)
          </Notice>
        )}
        <Facts
          of={{
            Severity: <Severity of={finding.Severity} />,
            "CVSS score": Score,
            Package: `${finding.Package} ${finding.Version} (${finding.Type})`,
            "Fixed in": finding.FixedVersion || "No fix is known",
            Path: finding.Path && <code>{finding.Path}</code>,
            [`Layer ${layer + 1}`]: layer >= 0 && (
              <code>{scan.Layers[layer]?.CreatedBy || shortId(finding.Layer)}</code>
            ),
            Advisories: <Chips of={finding.Advisories} />,
          }}
        />
      </div>
      <footer>
        <Button onClick={showAll}>Where else it is</Button>
        {Dismissal ? (
          <Button
            icon={Undo2}
            denied={denied("vuln.dismiss", Dismissal)}
            onClick={() => undismiss(Dismissal)}
          >
            Remove dismissal
          </Button>
        ) : (
          <Button
            icon={EyeOff}
            denied={dismissDenied}
            onClick={() => dismiss(ID, { image: repositoryOf(image), package: finding.Package })}
          >
            Dismiss
          </Button>
        )}
      </footer>
    </Dialog>
  );
}
