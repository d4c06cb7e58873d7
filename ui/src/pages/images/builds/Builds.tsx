import { Hammer, Upload } from "lucide-preact";
import type { StoredImage } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { Page } from "@/components/Page";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { bytes, shortId } from "@/lib/format";
import type { PageProps } from "@/router/Routes";
import { denied } from "@/session/rights";
import { RemoveButton } from "../../common";
import { usedByColumn, useUses } from "../../uses";
import { isAttachment, repositoryOf } from "../names";
import { ImageLink } from "../parts";
import { useFindingsColumn } from "../scanning/column";
import { copiesOf, useStore } from "../store";
import { publish, unpublish } from "./actions";
import { BuildCache } from "./BuildCache";
import { build } from "./build";

interface Row {
  /** Empty for an image that only services and revisions keep. */
  name: string;
  image: StoredImage;
}

const titleOf = ({ name, image }: Row) =>
  name || `${repositoryOf(image.LastName)}@${shortId(image.Digest)}`;

function rowsOf(images: readonly StoredImage[]): Row[] {
  return images
    .flatMap((image) => (image.Names.length ? image.Names : [""]).map((name) => ({ name, image })))
    .filter(({ name, image }) =>
      name ? !isAttachment(name) : image.Services.length || image.Rollbacks.length,
    );
}

function Copies({ image }: { image: StoredImage }) {
  const problems = Object.entries(image.Problems).map((pair) => pair.join(": "));
  if (!image.InBucket && !image.Copies.length) return <Badge tone="bad">Missing</Badge>;
  return (
    <span title={problems.join("\n")}>
      {problems.length ? <Badge tone="warn">{copiesOf(image)}</Badge> : copiesOf(image)}
    </span>
  );
}

function StoredImages() {
  const uses = useUses("image");
  const columns: Column<Row>[] = [
    {
      title: "Name",
      value: titleOf,
      cell: (row) =>
        row.name ? <ImageLink name={row.name} /> : <span class="muted">{titleOf(row)}</span>,
    },
    useFindingsColumn((row: Row) => row.name),
    usedByColumn(uses, (row) => row.image.Digest),
    {
      title: "Collection",
      optional: true,
      value: (row) => (row.name ? (row.image.Collections?.[row.name] ?? "/") : ""),
    },
    {
      title: "Size",
      width: "84px",
      optional: true,
      value: (row) => row.image.Size,
      cell: (row) => bytes(row.image.Size),
    },
    {
      title: "Copies",
      width: "104px",
      optional: true,
      cell: (row) => <Copies image={row.image} />,
    },
    {
      title: "Stored",
      width: "120px",
      optional: true,
      value: (row) => Date.parse(row.image.CreatedAt),
      cell: (row) => <Time at={row.image.CreatedAt} />,
    },
    {
      title: "Actions",
      width: "48px",
      cell: (row) =>
        row.name && (
          <RemoveButton
            name={row.name}
            denied={uses.refusal(row.name)}
            onClick={() => unpublish(row.name)}
          />
        ),
    },
  ];
  return (
    <Loaded of={useStore()}>
      {(images) => (
        <Table
          noun="images"
          rows={rowsOf(images)}
          rowKey={(row) => row.name || row.image.Digest}
          columns={columns}
          empty={
            <Empty icon={Hammer} title="No images yet" command="swarm build -t NAME:TAG .">
              What the cluster builds goes into its store, and every node can run it without a
              registry.
            </Empty>
          }
        />
      )}
    </Loaded>
  );
}

export function Builds({ params: { tab } }: PageProps) {
  return (
    <Page
      title="Builds"
      subtitle="The cluster’s image store, with everything that was built, published or pushed."
      actions={
        <>
          <Button icon={Upload} denied={denied("image.publish")} onClick={publish}>
            Publish
          </Button>
          <Button kind="primary" icon={Hammer} denied={denied("build.create")} onClick={build}>
            Build image
          </Button>
        </>
      }
      tabs={[
        ["Images", "/ui/builds"],
        !denied("build.list") && ["Build cache", "/ui/builds/cache"],
      ]}
    >
      {tab === "cache" ? <BuildCache /> : <StoredImages />}
    </Page>
  );
}
