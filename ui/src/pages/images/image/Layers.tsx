import type { PlatformScan } from "@/api/wire";
import { Card } from "@/components/Card";
import { shortId } from "@/lib/format";
import { groupBy } from "@/lib/lists";
import { queryParam, setQueryParam } from "@/router/location";
import { SeverityCounts } from "../scanning/Severity";

/** The layers, from the base up. Choosing one shows only the findings that it brought. */
export function Layers({ scan }: { scan: PlatformScan }) {
  const byLayer = groupBy(scan.Findings, (finding) => finding.Layer);
  return (
    <Card title="Layers" flush actions={<small>Choose one to see what it brought</small>}>
      <ol class="items layers">
        {scan.Layers.map(({ Digest, CreatedBy }, i) => {
          const [id, findings] = [shortId(Digest), byLayer.get(Digest)];
          const isChosen = queryParam("layer") === id;
          return (
            <li key={`${i} ${Digest}`}>
              <button
                type="button"
                aria-pressed={isChosen}
                title={CreatedBy}
                onClick={() => setQueryParam("layer", isChosen ? "" : id)}
              >
                <span class="muted">{i + 1}</span>
                <code class="truncate">{CreatedBy || id}</code>
                {findings && <SeverityCounts findings={findings} />}
              </button>
            </li>
          );
        })}
      </ol>
    </Card>
  );
}
