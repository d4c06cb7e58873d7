import { Tag as TagIcon } from "lucide-preact";
import { useResource } from "@/api/resource";
import type { Repository, Tag } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Empty } from "@/components/Empty";
import { Segments } from "@/components/Filters";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, shortId } from "@/lib/format";
import { queryParam } from "@/router/location";
import { RemoveButton } from "../../common";
import { isAttachment, signatureTag } from "../names";
import { ImageLink } from "../parts";
import { useFindingsColumn } from "../scanning/column";
import { referenceOf, removeTag, repositoryDenied } from "./actions";
import { addressOf } from "./api";

const SHOWN = [
  ["", "Images"],
  ["all", "With signatures"],
] as const;

const labelOf = (tag: Tag) => tag.Tag || "(no tag)";

function Notes({ tag, isSigned }: { tag: Tag; isSigned: boolean }) {
  return (
    <span class="badges optional">
      {tag.IsDeployed && <Badge tone="good">Deployed</Badge>}
      {tag.IsImmutable && <Badge>Immutable</Badge>}
      {isSigned && <Badge>Has signature</Badge>}
    </span>
  );
}

function TagTable({ repository, tags }: { repository: Repository; tags: Tag[] }) {
  const names = new Set(tags.map(({ Tag }) => Tag));
  const isImage = (tag: Tag) => tag.Kind !== "artifact" && !isAttachment(tag.Tag);
  const findings = useFindingsColumn((tag: Tag) =>
    tag.Tag && isImage(tag) ? referenceOf(repository, tag) : "",
  );
  const isInsider = Boolean(repository.Collection);
  const columns: (Column<Tag> | false)[] = [
    {
      title: "Tag",
      value: labelOf,
      cell: (tag) => (
        <span class="badges">
          {isInsider && isImage(tag) ? (
            <ImageLink name={referenceOf(repository, tag)} text={labelOf(tag)} />
          ) : (
            labelOf(tag)
          )}
          <Notes tag={tag} isSigned={names.has(signatureTag(tag.Digest))} />
        </span>
      ),
    },
    isInsider && findings,
    {
      title: "Digest",
      width: "116px",
      optional: true,
      value: (tag) => tag.Digest,
      cell: (tag) => <code>{shortId(tag.Digest)}</code>,
    },
    {
      title: "Platforms",
      width: "110px",
      optional: true,
      value: (tag) => tag.Platforms.join(", ") || tag.Kind,
    },
    {
      title: "Size",
      width: "84px",
      optional: true,
      value: (tag) => tag.Size,
      cell: (tag) => bytes(tag.Size),
    },
    {
      title: "Pushed",
      width: "120px",
      optional: true,
      value: (tag) => Date.parse(tag.PushedAt),
      cell: (tag) => <Time at={tag.PushedAt} />,
    },
    {
      title: "Actions",
      width: "48px",
      cell: (tag) => (
        <RemoveButton
          name={tag.Tag || shortId(tag.Digest)}
          denied={
            repositoryDenied("repo.delete", repository) ??
            (tag.IsImmutable ? "This tag is immutable." : undefined)
          }
          onClick={() => removeTag(repository, tag, tags)}
        />
      ),
    },
  ];
  return (
    <Table
      noun="tags"
      rows={queryParam("show") ? tags : tags.filter((tag) => !isAttachment(tag.Tag))}
      rowKey={(tag) => tag.Tag || tag.Digest}
      columns={columns}
      toolbar={
        tags.some((tag) => isAttachment(tag.Tag)) && (
          <Segments label="Show" param="show" options={SHOWN} />
        )
      }
      empty={
        <Empty
          icon={TagIcon}
          title="No images yet"
          command={`swarm build -t ${repository.Name}:1 .`}
        >
          Build one on the cluster, or push one with the commands below.
        </Empty>
      }
    />
  );
}

export function Tags({ repository }: { repository: Repository }) {
  return (
    <Loaded of={useResource<Tag[]>(`${addressOf(repository.Name)}/tags`, { on: ["image"] })}>
      {(tags) => <TagTable repository={repository} tags={tags} />}
    </Loaded>
  );
}
