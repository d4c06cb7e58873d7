import { ScanSearch } from "lucide-preact";
import type { ImageScan, PlatformScan, StoredImage } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { SelectFilter } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { Time } from "@/components/Time";
import { cli } from "@/lib/command";
import { bytes, capitalize, plural } from "@/lib/format";
import { denied } from "@/session/rights";
import { UserLinks, useUses } from "../../uses";
import { DatabaseNotice, NotCovered } from "../scanning/notices";
import { SeveritySummary } from "../scanning/Severity";
import { copiesOf } from "../store";
import { Findings } from "./Findings";
import { Layers } from "./Layers";
import { allowFetching, mayScan } from "./request";

function Users({ digest }: { digest: string }) {
  return <UserLinks use={useUses("image", digest).of(digest)} />;
}

function Overview(props: { stored?: StoredImage; report?: ImageScan; scan?: PlatformScan }) {
  const { stored, report, scan } = props;
  const digest = report?.Digest || stored?.Digest;
  const [first, ...others] = report?.Platforms.map(({ Platform }) => Platform) ?? [];
  const options = [
    ["", first ?? ""] as const,
    ...others.map((platform) => [platform, platform] as const),
  ];
  return (
    <Card
      title="Image"
      actions={
        others.length > 0 && <SelectFilter label="Platform" param="platform" options={options} />
      }
    >
      {scan && (
        <SeveritySummary
          findings={scan.Findings}
          isCovered={!scan.NotCovered.length && report?.Database.AgeSeconds !== null}
        />
      )}
      <Facts
        of={{
          System: scan
            ? [scan.OS, scan.Platform, plural(scan.Packages, "package")].filter(Boolean).join(" · ")
            : stored?.Platform,
          Size: stored && `${bytes(stored.Size)}; copies: ${copiesOf(stored).toLowerCase()}`,
          Stored: stored && <Time at={stored.CreatedAt} />,
          "Used by": stored && <Users digest={stored.Digest} />,
          Digest: digest && <code>{digest}</code>,
        }}
      />
    </Card>
  );
}

function AskFirst({ name }: { name: string }) {
  const scan = (
    <Button kind="primary" denied={denied("vuln.inspect")} onClick={() => allowFetching(name)}>
      Scan
    </Button>
  );
  return (
    <Card flush>
      <Empty
        icon={ScanSearch}
        title="This name has a registry"
        action={scan}
        command={cli("image scan", name)}
      >
        Unless the cluster has the image, the manager downloads it from there to scan it.
      </Empty>
    </Card>
  );
}

interface Props {
  name: string;
  stored?: StoredImage;
  report?: ImageScan;
  /** The chosen platform of the report. */
  scan?: PlatformScan;
  error?: string;
}

export function Scan({ name, stored, report, scan, error }: Props) {
  const place = stored?.Names.includes(name)
    ? { Collection: stored.Collections?.[name] }
    : undefined;
  return (
    <>
      {error && <Notice tone={report ? "warn" : "bad"}>{capitalize(error)}</Notice>}
      {report && <DatabaseNotice database={report.Database} />}
      {(stored || report) && (
        <div class="columns">
          <Overview stored={stored} report={report} scan={scan} />
          {scan && <Layers scan={scan} />}
        </div>
      )}
      {!mayScan(name) && <AskFirst name={name} />}
      {mayScan(name) && !report && !error && (
        <div class="loading" role="status">
          <span class="spinner" />
          Scanning… The first scan reads all layers.
        </div>
      )}
      {scan && (
        <>
          <Findings image={name} scan={scan} dismissDenied={denied("vuln.dismiss", place)} />
          <NotCovered gaps={scan.NotCovered} />
        </>
      )}
    </>
  );
}
