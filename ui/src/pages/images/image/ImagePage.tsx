import { Download, ScanSearch } from "lucide-preact";
import { request } from "@/api/client";
import { useResource } from "@/api/resource";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { download } from "@/components/download";
import { Empty } from "@/components/Empty";
import { SelectFilter } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { Time } from "@/components/Time";
import { cli, flag } from "@/lib/command";
import { bytes, capitalize, plural } from "@/lib/format";
import { queryParam } from "@/router/location";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { repositoryOf, shortName } from "../names";
import { ServiceLinks } from "../parts";
import { REPOSITORIES, type Repository } from "../repositories/types";
import { DatabaseNotice, NotCovered } from "../scanning/notices";
import { SeveritySummary } from "../scanning/Severity";
import { type ImageScan, type PlatformScan, SCANS } from "../scanning/types";
import { copiesOf, type StoredImage, storedAs, useStore } from "../store";
import { Signatures } from "../trust/Signatures";
import { Findings } from "./Findings";
import { Layers } from "./Layers";
import { allowFetching, mayScan, useScan } from "./scan";

function downloadSbom(name: string, platform: string): void {
  openAction({
    title: "Download the list of packages",
    verb: "Download",
    description: "A software bill of materials in the format CycloneDX.",
    command: () => cli("image sbom", flag("platform", platform), name),
    run: async () => {
      const response = await request("POST", `${SCANS}/sbom`, { query: { name, platform } });
      download(`${shortName(name).replace(/[^\w.-]/g, "-")}.cdx.json`, await response.blob());
    },
  });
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
          "Used by": stored && <ServiceLinks names={stored.Services} />,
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

export function ImagePage({ params: { name = "" } }: PageProps) {
  const repository = repositoryOf(name);
  const stored = storedAs(useStore().data, name);
  const hasRepository = useResource<Repository[]>(REPOSITORIES, { on: ["image"] }).data?.some(
    ({ Name }) => Name === repository,
  );
  const { data: report, error } = useScan(name, Boolean(stored));
  const scan =
    report?.Platforms.find(({ Platform }) => Platform === queryParam("platform")) ??
    report?.Platforms[0];
  const crumbs: Link[] = hasRepository
    ? [
        ["Repositories", "/ui/repositories"],
        [repository, href`/repositories/${repository}`],
      ]
    : [stored ? ["Builds", "/ui/builds"] : ["Vulnerabilities", "/ui/vulnerabilities"]];
  const platform = report && report.Platforms.length > 1 ? (scan?.Platform ?? "") : "";
  return (
    <Page
      title={shortName(name)}
      crumbs={crumbs}
      actions={
        report && (
          <Button icon={Download} onClick={() => downloadSbom(name, platform)}>
            SBOM
          </Button>
        )
      }
    >
      {error && <Notice tone={report ? "warn" : "bad"}>{capitalize(error)}</Notice>}
      {report && <DatabaseNotice database={report.Database} />}
      {(stored || report) && (
        <div class="columns">
          <Overview stored={stored} report={report} scan={scan} />
          {(stored || hasRepository) && <Signatures name={name} />}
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
          <Layers scan={scan} />
          <Findings image={name} scan={scan} />
          <NotCovered gaps={scan.NotCovered} />
        </>
      )}
    </Page>
  );
}
