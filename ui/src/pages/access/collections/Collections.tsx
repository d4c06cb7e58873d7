import { FolderTree } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Collection } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { denied } from "@/session/rights";
import { account } from "@/session/session";
import { RemoveButton } from "../../common";
import { ACCESS } from "../data";
import { CollectionLink, CreateButton } from "../parts";
import { BUILT_IN_COLLECTIONS, descriptionOf, inTreeOrder } from "../rules";
import { create, remove, removeDenied } from "./actions";
import { LIMITS } from "./quota";
import { Usage } from "./Usage";

/** The usage of a quota changes without an event. */
export const USAGE_CHANGES = { on: ["access"], everyMs: 5000 };

export const isDefault = ({ Path }: Collection) =>
  Path === (account.value?.DefaultCollection || "/");

const COLUMNS: Column<Collection>[] = [
  {
    title: "Path",
    value: (row) => row.Path,
    cell: (row) => (
      <>
        <CollectionLink path={row.Path} />{" "}
        {isDefault(row) && <Badge tone="busy">Your default</Badge>}
      </>
    ),
  },
  { title: "Description", optional: true, value: descriptionOf },
  ...LIMITS.map((limit) => ({
    title: limit.label,
    width: limit.member.endsWith("Bytes") ? "150px" : "100px",
    optional: true,
    cell: (row: Collection) =>
      limit.member in row.Quota ? (
        <Usage collection={row} limit={limit} />
      ) : (
        <span class="muted">–</span>
      ),
  })),
  {
    title: "Actions",
    width: "48px",
    cell: (row) =>
      !BUILT_IN_COLLECTIONS.includes(row.Path) && (
        <RemoveButton name={row.Path} denied={removeDenied(row)} onClick={() => remove(row)} />
      ),
  },
];

export function Collections() {
  return (
    <Page
      title="Collections"
      subtitle="Every object is in a collection. Grants and quotas hold for it and for all below it."
      actions={
        <CreateButton noun="collection" denied={denied("collection.create")} onClick={create} />
      }
    >
      <Loaded of={useResource<Collection[]>(`${ACCESS}/collections`, USAGE_CHANGES)}>
        {(rows) => (
          <Table
            noun="collections"
            rows={inTreeOrder(rows, (row) => row.Path)}
            rowKey={(row) => row.Path}
            columns={COLUMNS}
            empty={<Empty icon={FolderTree} title="You cannot see any collection" />}
          />
        )}
      </Loaded>
    </Page>
  );
}
