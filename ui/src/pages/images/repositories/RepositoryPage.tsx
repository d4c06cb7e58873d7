import { Download, Settings as SettingsIcon } from "lucide-preact";
import { get } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Repository, SignInOptions } from "@/api/wire";
import { Button } from "@/components/Button";
import { Card, Facts } from "@/components/Card";
import { Command } from "@/components/Code";
import { download } from "@/components/download";
import { Time } from "@/components/Time";
import { reportFailure } from "@/components/Toasts";
import { durationText } from "@/lib/units";
import { href } from "@/router/match";
import type { PageProps } from "@/router/Routes";
import { Chips, CollectionLink } from "../../access/parts";
import { RemoveButton } from "../../common";
import { ObjectPage } from "../../ObjectPage";
import { edit, remove, repositoryDenied } from "./actions";
import { addressOf } from "./api";
import { sizeOf, Visibility } from "./Repositories";
import { describeRule } from "./settings";
import { Tags } from "./Tags";
import { Webhooks } from "./Webhooks";

const downloadCa = reportFailure(async () => {
  const { CA } = await get<SignInOptions>("/signin/v1");
  download("ca.crt", new Blob([CA], { type: "application/x-pem-file" }));
});

function Connect({ repository }: { repository: Repository }) {
  const name = `${location.host}/${repository.Name}:TAG`;
  return (
    <Card
      title="Push and pull"
      actions={
        <Button small icon={Download} onClick={downloadCa}>
          Download CA
        </Button>
      }
    >
      <Command text={`docker login ${location.host}`} />
      {!repositoryDenied("repo.push", repository) && <Command text={`docker push ${name}`} />}
      <Command text={`docker pull ${name}`} />
      <p class="muted wrapped">
        Sign in with your password or an <a href="/ui/profile">API token</a>. If Docker does not
        trust the certificate, save the CA as{" "}
        <code>/etc/docker/certs.d/{location.host}/ca.crt</code>.
      </p>
    </Card>
  );
}

function Settings({ repository }: { repository: Repository }) {
  const { Collection, ImmutableTags, Retention, UntaggedSeconds } = repository;
  return (
    <Card title="Repository">
      <Facts
        of={{
          Description: repository.Description,
          Owner: repository.Owner,
          Collection: Collection && <CollectionLink path={Collection} />,
          Size: sizeOf(repository),
          "Scan on push": repository.ScanOnPush ? "Yes" : "No",
          "Immutable tags": ImmutableTags.length > 0 && <Chips of={ImmutableTags} />,
          Retention: Retention.map(describeRule).join("\n") || "Keep all tags",
          "Without a tag":
            UntaggedSeconds === null ? "Keep forever" : `Keep for ${durationText(UntaggedSeconds)}`,
          Created: <Time at={repository.CreatedAt} />,
        }}
      />
    </Card>
  );
}

export function RepositoryPage({ params: { name = "", tab } }: PageProps) {
  const found = useResource<Repository>(addressOf(name), { on: ["image"] });
  const mayUpdate = found.data && !repositoryDenied("repo.update", found.data);
  return (
    <ObjectPage
      of={found}
      list={["Repositories", "/ui/repositories"]}
      base={href`/repositories/${name}`}
      tab={tab}
      tabs={mayUpdate ? { webhooks: () => <Webhooks name={name} /> } : {}}
      title={(repository) => repository.Name}
      badge={(repository) => <Visibility repository={repository} />}
      actions={(repository) => (
        <>
          <Button
            icon={SettingsIcon}
            denied={repositoryDenied("repo.update", repository)}
            onClick={() => edit(repository)}
          >
            Settings
          </Button>
          <RemoveButton
            denied={repositoryDenied("repo.remove", repository)}
            onClick={() => remove(repository)}
          />
        </>
      )}
    >
      {(repository) => (
        <>
          <Tags repository={repository} />
          <div class="columns">
            <Settings repository={repository} />
            <Connect repository={repository} />
          </div>
        </>
      )}
    </ObjectPage>
  );
}
