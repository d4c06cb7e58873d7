import { Plus, TicketCheck } from "lucide-preact";
import type { Grant } from "@/api/wire";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { capitalize } from "@/lib/format";
import { href } from "@/router/match";
import { adminOnly, denied } from "@/session/rights";
import { RemoveButton } from "../../common";
import { useGrants } from "../data";
import { CollectionLink } from "../parts";
import { create, type Preset, remove } from "./actions";

function SubjectLink({ grant: { Subject, SubjectKind } }: { grant: Grant }) {
  if (adminOnly()) return <strong>{Subject}</strong>;
  const isGroup = ["team", "organization"].includes(SubjectKind);
  return <a href={href`/${isGroup ? "teams" : "users"}/${Subject}`}>{Subject}</a>;
}

export const GRANT_COLUMNS: Column<Grant>[] = [
  {
    title: "Subject",
    wrap: true,
    value: (grant) => grant.Subject,
    cell: (grant) => <SubjectLink grant={grant} />,
  },
  {
    title: "Kind",
    width: "130px",
    optional: true,
    value: (grant) => capitalize(grant.SubjectKind),
  },
  {
    title: "Role",
    wrap: true,
    value: (grant) => grant.Role,
    cell: ({ Role }) => <a href={href`/roles/${Role}`}>{Role}</a>,
  },
  {
    title: "Collection",
    wrap: true,
    value: (grant) => grant.Collection,
    cell: (grant) => <CollectionLink path={grant.Collection} />,
  },
  {
    title: "Created",
    width: "140px",
    optional: true,
    value: (grant) => Date.parse(grant.CreatedAt),
    cell: (grant) => <Time at={grant.CreatedAt} />,
  },
  {
    title: "Actions",
    width: "48px",
    cell: (grant) => (
      <RemoveButton
        name={`${grant.Role} of ${grant.Subject} on ${grant.Collection}`}
        denied={denied("grant.remove", grant)}
        onClick={() => remove(grant)}
      />
    ),
  },
];

interface Props {
  select: (grants: Grant[]) => Grant[];
  /** What a new grant begins with. */
  preset: Preset;
  /** Shown if there is no grant. */
  hint: string;
}

/** The grants that concern one subject, role or collection. */
export function GrantsCard({ select, preset, hint }: Props) {
  const place = preset.collection ? { Collection: preset.collection } : undefined;
  return (
    <Loaded of={useGrants()}>
      {(grants) => (
        <Table
          title="Grants"
          noun="grants"
          rows={select(grants)}
          rowKey={(grant) => grant.ID}
          columns={GRANT_COLUMNS}
          toolbar={
            <Button
              small
              icon={Plus}
              denied={denied("grant.create", place)}
              onClick={() => create(preset)}
            >
              Create grant
            </Button>
          }
          empty={
            <Empty icon={TicketCheck} title="No grants">
              {hint}
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}
