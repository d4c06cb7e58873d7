// The pull-through cache for the images of other registries.

import { CloudDownload, Power, Settings } from "lucide-preact";
import { del, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { CachedImage, Cache as State } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Empty } from "@/components/Empty";
import { Loaded } from "@/components/Notice";
import { type Column, Table } from "@/components/Table";
import { Time } from "@/components/Time";
import { cli, flag } from "@/lib/command";
import { ifGiven } from "@/lib/edits";
import { bytes, shortId } from "@/lib/format";
import { lines } from "@/lib/pairs";
import { durationText, parseDuration, parseSize } from "@/lib/units";
import { path } from "@/router/match";
import { RemoveButton, ServiceLinks } from "../../common";

const CACHE = "/registry/v1/cache";
const POLL_MS = 10_000;
const HOURS_PER_DAY = 24;

const exactName = ({ Repository, Digest }: CachedImage) => `${Repository}@${Digest}`;
const nameOf = ({ Repository, Tags, Digest }: CachedImage) =>
  Tags.length ? `${Repository}:${Tags.join(", ")}` : `${Repository}@${shortId(Digest)}`;

function enable({ Enabled }: State): void {
  // This flag has no unit for days.
  const inHours = (text: string) =>
    text.replace(/^(\d+)d$/, (_, days) => `${days * HOURS_PER_DAY}h`);
  openAction({
    title: "Pull-through cache",
    verb: Enabled ? "Save" : "Enable",
    fields: {
      registries: {
        label: "Registries to add",
        kind: "lines",
        placeholder: "docker.io",
        hint: Enabled
          ? "One on each line. If all are cached, only these will be."
          : "One on each line. Without any, all are cached.",
      },
      expiry: { label: "Keep unused images for", placeholder: Enabled ? "Unchanged" : "7d" },
      size: { label: "Maximum size", placeholder: Enabled ? "Unchanged" : "20G" },
    },
    command: ({ registries, expiry, size }) =>
      cli(
        "registry cache enable",
        flag("expiry", inHours(expiry)),
        flag("max-size", size),
        lines(registries),
      ),
    run: async ({ registries, expiry, size }) => {
      await post(CACHE, {
        Registries: lines(registries),
        ExpirySeconds: ifGiven(expiry || undefined, parseDuration),
        MaxSize: ifGiven(size || undefined, parseSize),
      });
    },
  });
}

function disable({ Images }: State): void {
  openAction({
    title: "Disable the pull-through cache",
    verb: "Disable",
    danger: true,
    affects: [
      "All nodes, which then pull from the registries themselves",
      ...Images.map((image) => `The copy of ${nameOf(image)}`),
    ],
    command: () => cli("registry cache disable"),
    run: async () => {
      await del(CACHE);
    },
  });
}

function remove(image: CachedImage): void {
  openAction({
    title: "Remove a cached image",
    verb: "Remove",
    danger: true,
    description: "An image that a service uses is fetched again.",
    affects: [`The copy of ${nameOf(image)}`],
    command: () => cli("registry cache rm", exactName(image)),
    run: async () => {
      await del(CACHE + path`/images/${exactName(image)}`);
    },
  });
}

const COLUMNS: Column<CachedImage>[] = [
  { title: "Image", value: nameOf },
  {
    title: "Size",
    width: "90px",
    value: (image) => image.Size,
    cell: (image) => bytes(image.Size),
  },
  { title: "Used by", optional: true, cell: (image) => <ServiceLinks names={image.Services} /> },
  {
    title: "Last used",
    width: "130px",
    optional: true,
    cell: (image) => <Time at={image.UsedAt} />,
  },
  {
    title: "Actions",
    width: "48px",
    cell: (image) => <RemoveButton name={nameOf(image)} onClick={() => remove(image)} />,
  },
];

function EnabledCache({ state }: { state: State }) {
  return (
    <>
      <Card
        title="Pull-through cache"
        actions={
          <>
            <Button small icon={Settings} onClick={() => enable(state)}>
              Configure
            </Button>
            <Button small icon={Power} onClick={() => disable(state)}>
              Disable
            </Button>
          </>
        }
      >
        <Facts
          of={{
            Registries: state.Registries.includes("*") ? "All" : state.Registries.join(", "),
            Size: `${bytes(state.Size)} of ${bytes(state.MaxSize)}`,
            "Unused images": `Keep for ${durationText(state.ExpirySeconds)}`,
          }}
        />
      </Card>
      <Table
        noun="cached images"
        rows={state.Images}
        rowKey={exactName}
        columns={COLUMNS}
        empty={<Empty icon={CloudDownload} title="Nothing is cached yet" />}
      />
    </>
  );
}

export function Cache() {
  return (
    <Loaded of={useResource<State>(CACHE, { everyMs: POLL_MS })}>
      {(state) =>
        state.Enabled ? (
          <EnabledCache state={state} />
        ) : (
          <Card title="Pull-through cache" flush>
            <Empty
              icon={CloudDownload}
              title="The cache is off"
              action={<Button onClick={() => enable(state)}>Enable cache</Button>}
            >
              With it, each image of another registry is fetched once, and tasks start even while
              that registry is down.
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}
