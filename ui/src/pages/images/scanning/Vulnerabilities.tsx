import { ScanSearch, ShieldCheck } from "lucide-preact";
import { useMemo } from "preact/hooks";
import type { Affected, VulnList } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Segments, SelectFilter } from "@/components/Filters";
import { Loaded, Loading } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { cli } from "@/lib/command";
import { plural } from "@/lib/format";
import { navigate, queryParam } from "@/router/location";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { adminOnly, denied } from "@/session/rights";
import { ServiceLinks } from "../../common";
import { allowFetching } from "../image/request";
import { ImageLinks } from "../parts";
import { Advisories } from "./Advisories";
import { findingColumns, SEVERITY_FILTER, STATE_FILTER } from "./columns";
import { Dismissals } from "./Dismissals";
import { useDatabase, useReport } from "./data";
import { isAtLeast, merged, packageKey } from "./findings";
import { DatabaseNotice, NotCovered } from "./notices";
import { SeveritySummary } from "./Severity";

const SCOPES = [
  ["", "Services and stored images"],
  ["running", "Running services"],
] as const;

export const AFFECTED_COLUMNS: Column<Affected>[] = [
  ...findingColumns((row: Affected) => row.Finding),
  {
    title: "Services",
    optional: true,
    value: (row) => row.Services.join(", "),
    cell: (row) => <ServiceLinks names={row.Services} />,
  },
  {
    title: "Images",
    width: "20%",
    optional: true,
    value: (row) => row.Images.join(", "),
    cell: (row) => <ImageLinks names={row.Images} />,
  },
];

const ID_COLUMN: Column<Affected> = {
  title: "Vulnerability",
  width: "160px",
  value: (row) => row.Finding.ID,
  cell: ({ Finding }) => <a href={href`/vulnerabilities/${Finding.ID}`}>{Finding.ID}</a>,
};

function scanImage(): void {
  openAction({
    title: "Scan an image",
    verb: "Scan",
    fields: {
      name: {
        label: "Image",
        required: true,
        hint: "One of this cluster, or a public one with its registry, such as docker.io/nginx:1.27.",
      },
    },
    command: ({ name }) => cli("image scan", name || "IMAGE"),
    run: async ({ name }) => {
      allowFetching(name.trim());
      navigate(href`/images/${name.trim()}`);
    },
  });
}

function FindingList({ report }: { report: VulnList }) {
  const all = useMemo(() => merged(report.Findings), [report]);
  const isDismissed = Boolean(queryParam("state"));
  const isCovered = !report.NotCovered.length && report.Database.AgeSeconds !== null;
  const images = queryParam("scope") ? "" : ` and ${plural(report.Images, "image")}`;
  return (
    <>
      <DatabaseNotice database={report.Database} />
      <Card
        title={`${isDismissed ? "Dismissed findings" : "Findings"} in ${plural(report.Services, "service")}${images}`}
      >
        <SeveritySummary findings={all.map((row) => row.Finding)} isCovered={isCovered} />
      </Card>
      <Table
        noun="findings"
        rows={all.filter((row) => isAtLeast(row.Finding, queryParam("severity")))}
        rowKey={(row) => packageKey(row.Finding)}
        columns={[ID_COLUMN, ...AFFECTED_COLUMNS]}
        toolbar={
          <>
            <SelectFilter label="Severity" param="severity" options={SEVERITY_FILTER} />
            <SelectFilter label="Scope" param="scope" options={SCOPES} />
            <Segments label="State" param="state" options={STATE_FILTER} />
          </>
        }
        empty={
          <Empty icon={ShieldCheck} title="No such findings">
            Running services are scanned by themselves. Other images are scanned when you open them,
            or on push if their repository says so.
          </Empty>
        }
      />
      <NotCovered gaps={report.NotCovered.map(({ Gap, Images }) => ({ ...Gap, Images }))} />
    </>
  );
}

function Findings() {
  const query = { running: Boolean(queryParam("scope")), dismissed: Boolean(queryParam("state")) };
  return <Loaded of={useReport(query)}>{(report) => <FindingList report={report} />}</Loaded>;
}

/** Without advisories there are no findings to ask for. That is how every cluster starts. */
function FindingsIfAny() {
  const { data: database, error } = useDatabase();
  if (!database) return error ? <Findings /> : <Loading />;
  if (database.AgeSeconds !== null) return <Findings />;
  return (
    <Card flush>
      <Empty
        icon={ScanSearch}
        title="No advisories yet"
        command={adminOnly() ? undefined : "swarm vulndb update"}
        action={
          !adminOnly() && (
            <Button kind="primary" href="/ui/vulnerabilities/-/advisories">
              Update advisories
            </Button>
          )
        }
      >
        Images are checked for vulnerabilities once an administrator has downloaded or uploaded the
        advisories. {database.Error && `The last download failed: ${database.Error}`}
      </Empty>
    </Card>
  );
}

export function Vulnerabilities({ params: { tab } }: PageProps) {
  return (
    <Page
      title="Vulnerabilities"
      actions={
        <Button kind="primary" icon={ScanSearch} denied={denied("image.scan")} onClick={scanImage}>
          Scan image
        </Button>
      }
      tabs={[
        ["Findings", "/ui/vulnerabilities"],
        ["Dismissals", "/ui/vulnerabilities/-/dismissals"],
        ["Advisories", "/ui/vulnerabilities/-/advisories"],
      ]}
    >
      {tab === "dismissals" ? (
        <Dismissals />
      ) : tab === "advisories" ? (
        <Advisories />
      ) : (
        <FindingsIfAny />
      )}
    </Page>
  );
}
