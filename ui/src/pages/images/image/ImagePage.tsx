import { Download } from "lucide-preact";
import { request } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Repository } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { download } from "@/components/download";
import { type Link, Page } from "@/components/Page";
import { cli, flag } from "@/lib/command";
import { pathname, queryParam } from "@/router/location";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { repositoryOf, shortName } from "../names";
import { REPOSITORIES } from "../repositories/api";
import { SCANS } from "../scanning/api";
import { storedAs, useStore } from "../store";
import { Signatures } from "../trust/Signatures";
import { useScan } from "./request";
import { Scan } from "./Scan";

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

export function ImagePage({ params: { name = "", tab } }: PageProps) {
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
  // For any other name, the manager would ask Docker Hub.
  const hasSignatures = Boolean(stored || hasRepository);
  const platform = report && report.Platforms.length > 1 ? (scan?.Platform ?? "") : "";
  return (
    <Page
      title={shortName(name)}
      crumbs={crumbs}
      tabs={[
        // A typed address may have the name unescaped.
        ["Findings", tab ? href`/images/${name}` : `/ui${pathname.value}`],
        hasSignatures && ["Signatures", href`/images/${name}/-/signatures`],
      ]}
      actions={
        report && (
          <Button icon={Download} onClick={() => downloadSbom(name, platform)}>
            SBOM
          </Button>
        )
      }
    >
      {tab === "signatures" && hasSignatures ? (
        <Signatures name={name} />
      ) : (
        <Scan name={name} stored={stored} report={report} scan={scan} error={error} />
      )}
    </Page>
  );
}
