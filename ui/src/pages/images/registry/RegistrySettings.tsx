import { useResource } from "@/api/resource";
import type { Storage } from "@/api/wire";
import { Card, Facts } from "@/components/Card";
import { Command } from "@/components/Code";
import { Loaded, Notice } from "@/components/Notice";
import { bytes, capitalize, plural } from "@/lib/format";
import { adminOnly } from "@/session/rights";
import { Cache } from "./Cache";
import { Targets } from "./Targets";

const POLL_MS = 5000;

function StorageCard() {
  return (
    <Card title="Storage">
      <Loaded of={useResource<Storage>("/registry/v1/storage", { everyMs: POLL_MS })}>
        {({ Type, State, Images, ImagesDone, Size, Problems, S3 }) => (
          <>
            {Problems.length > 0 && (
              <Notice tone="warn">{Problems.map(capitalize).join("\n")}</Notice>
            )}
            <Facts
              of={{
                Place: Type === "s3" ? "An S3 bucket" : "The managers’ disks",
                State:
                  State === "moving"
                    ? `Moving: ${ImagesDone} of ${Images} done`
                    : capitalize(State),
                Content: `${plural(Images, "image")}, ${bytes(Size)}`,
                Bucket: S3 && `${S3.Bucket} at ${S3.Endpoint} (${S3.Region})`,
                "Cache on each manager": S3 && bytes(S3.CacheSize),
              }}
            />
            <span class="caption">To move the images, use the command line</span>
            <Command text={`swarm registry storage set ${Type === "s3" ? "local" : "s3 --help"}`} />
          </>
        )}
      </Loaded>
    </Card>
  );
}

export function RegistrySettings() {
  if (adminOnly()) return <Notice tone="bad">{adminOnly()}</Notice>;
  return (
    <>
      <div class="columns">
        <StorageCard />
        <Targets />
      </div>
      <Cache />
    </>
  );
}
