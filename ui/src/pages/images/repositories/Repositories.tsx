import { Package } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Repository } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { bytes } from "@/lib/format";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { adminOnly, denied } from "@/session/rights";
import { CreateButton } from "../../access/parts";
import { RemoveButton } from "../../common";
import { RegistrySettings } from "../registry/RegistrySettings";
import { create, remove, repositoryDenied } from "./actions";
import { REPOSITORIES } from "./api";

export function Visibility({ repository }: { repository: Repository }) {
  return repository.Public ? <Badge tone="busy">Public</Badge> : <Badge>Private</Badge>;
}

export function sizeOf({ Size, QuotaBytes }: Repository): string {
  return QuotaBytes ? `${bytes(Size)} of ${bytes(QuotaBytes)}` : bytes(Size);
}

const COLUMNS: Column<Repository>[] = [
  {
    title: "Name",
    value: (row) => row.Name,
    cell: (row) => <a href={href`/repositories/${row.Name}`}>{row.Name}</a>,
  },
  {
    title: "Access",
    width: "90px",
    value: (row) => (row.Public ? "Public" : "Private"),
    cell: (row) => <Visibility repository={row} />,
  },
  { title: "Tags", width: "70px", optional: true, value: (row) => row.Tags },
  { title: "Size", width: "150px", optional: true, value: (row) => row.Size, cell: sizeOf },
  { title: "Collection", optional: true, value: (row) => row.Collection },
  { title: "Description", optional: true, value: (row) => row.Description },
  {
    title: "Actions",
    width: "48px",
    cell: (row) => (
      <RemoveButton
        name={row.Name}
        denied={repositoryDenied("repo.remove", row)}
        onClick={() => remove(row)}
      />
    ),
  },
];

function List() {
  return (
    <Loaded of={useResource<Repository[]>(REPOSITORIES, { on: ["image"] })}>
      {(rows) => (
        <Table
          noun="repositories"
          rows={rows}
          rowKey={(row) => row.Name}
          columns={COLUMNS}
          empty={
            <Empty
              icon={Package}
              title="No repositories yet"
              command={`docker push ${location.host}/OWNER/NAME:TAG`}
            >
              This cluster is a registry, with its own users and grants. The first push creates a
              repository.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

export function Repositories({ params: { tab } }: PageProps) {
  return (
    <Page
      title="Repositories"
      actions={<CreateButton noun="repository" denied={denied("repo.create")} onClick={create} />}
      tabs={
        adminOnly()
          ? undefined
          : [
              ["Repositories", "/ui/repositories"],
              ["Registry settings", "/ui/repositories/-/settings"],
            ]
      }
    >
      {tab === "settings" ? <RegistrySettings /> : <List />}
    </Page>
  );
}
