import { KeyRound, Rocket } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { useCollectionField } from "@/components/collections";
import { Field } from "@/components/Field";
import { Segments } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { capitalize, messageOf } from "@/lib/format";
import { queryParam } from "@/router/location";
import { adminOnly, denied } from "@/session/rights";
import { RemoveButton } from "../common";
import { FIELDS as GIT_FIELDS } from "../git/settings";
import { ProxyOffNotice, useProxy } from "../proxy/ProxyStatus";
import { useFindings } from "../stacks/check";
import { blankDraft } from "../stacks/draft";
import { Editor } from "../stacks/Editor";
import { Problems } from "../stacks/Problems";
import { SECRET_HINT, VARIABLES_FIELD } from "../variables/actions";
import { type Application, BLANK, type Kind, suggestName } from "./application";
import { listServices } from "./composetext";
import { reviewApplication } from "./create";
import { TemplateSource } from "./TemplateSource";

const KINDS = [
  ["", "Git repository"],
  ["compose", "Compose file"],
  ["image", "Image"],
  ["template", "Template"],
] as const;

// It outlives a visit to another page. It may contain secrets, so it is only in memory.
let kept = BLANK;
addEventListener("beforeunload", (event) => kept !== BLANK && event.preventDefault());

interface PartProps {
  application: Application;
  change: (part: Partial<Application>) => void;
}

function bind({ application, change }: PartProps, name: Exclude<keyof Application, "secrets">) {
  return { value: application[name], onChange: (value: string) => change({ [name]: value }) };
}

export function NewApplication() {
  const kind: Kind = KINDS.find(([value]) => value === queryParam("from"))?.[0] || "git";
  const [application, setApplication] = useState(kept);
  const [state, setState] = useState<{ isBusy?: boolean; error?: string }>({});
  const change = (part: Partial<Application>) => {
    kept = { ...kept, ...part };
    setApplication(kept);
  };
  const props = { application, change };
  const suggested = kind === "compose" ? "" : suggestName(application[kind]);
  const collection = useCollectionField(
    "stack.deploy",
    kind === "git" && !adminOnly()
      ? `/Stacks/${application.name || suggested || "NAME"}`
      : undefined,
  );

  async function submit(event: Event) {
    event.preventDefault();
    if (state.isBusy) return;
    setState({ isBusy: true });
    try {
      const name = application.name.trim() || suggested;
      await reviewApplication(
        kind,
        { ...application, name },
        {
          change,
          clear: () => {
            kept = BLANK;
          },
        },
      );
      setState({});
    } catch (error) {
      setState({ error: messageOf(error) });
    }
  }

  return (
    <Page title="New application" crumbs={[["Applications", "/ui/"]]}>
      <form class="stack form-page" onSubmit={submit}>
        <Card title="Source" actions={<Segments label="Source" param="from" options={KINDS} />}>
          {kind === "git" && <GitSource {...props} />}
          {kind === "compose" && <ComposeSource {...props} />}
          {kind === "image" && <ImageSource {...props} />}
          {kind === "template" && <TemplateSource {...bind(props, "template")} />}
          <div class="fields">
            <Field
              label="Application name"
              placeholder={suggested || "shop"}
              required={!suggested}
              {...bind(props, "name")}
            />
            <Field {...collection} {...bind(props, "collection")} />
          </div>
        </Card>
        <Variables {...props} kind={kind} />
        <AddressFields {...props} kind={kind} />
        {state.error && <Notice tone="bad">{capitalize(state.error)}</Notice>}
        <div class="row">
          <Button
            submit
            kind="primary"
            icon={Rocket}
            busy={state.isBusy}
            denied={
              denied("stack.deploy") ??
              (kind === "compose" && !application.compose.trim() && "Enter a compose file.")
            }
          >
            Review and create
          </Button>
        </div>
      </form>
    </Page>
  );
}

function GitSource(props: PartProps) {
  return (
    <>
      <Field {...GIT_FIELDS.git} {...bind(props, "git")} />
      <Field {...GIT_FIELDS.token} {...bind(props, "token")} />
      <div class="fields">
        <Field {...GIT_FIELDS.branch} {...bind(props, "branch")} />
        <Field {...GIT_FIELDS.directory} {...bind(props, "directory")} />
      </div>
      <Field {...GIT_FIELDS.files} {...bind(props, "files")} />
      <Field {...GIT_FIELDS["report-status"]} {...bind(props, "reportStatus")} />
    </>
  );
}

function ImageSource(props: PartProps) {
  return (
    <div class="fields">
      <Field label="Image" placeholder="nginx:1.27" required {...bind(props, "image")} />
      <Field
        label="Data folder"
        placeholder="/data"
        hint="It is kept in a volume. All other files are lost in an update."
        {...bind(props, "dataPath")}
      />
    </div>
  );
}

function ComposeSource({ application, change }: PartProps) {
  const { name, collection, compose, variables, secrets } = application;
  const draft = useMemo(
    () => ({
      ...blankDraft(name.trim()),
      collection,
      compose,
      variables,
      isCompose: true,
      secretNames: secrets.map(({ name }) => name.trim()),
    }),
    [name, collection, compose, variables, secrets],
  );
  const [findings] = useFindings(draft);
  const [cursor, setCursor] = useState<{ line: number }>();
  return (
    <>
      <section class="card">
        <div class="editor short">
          <Editor
            initial={compose}
            findings={findings.draft === draft ? findings : undefined}
            cursor={cursor}
            onChange={(text) => change({ compose: text })}
          />
        </div>
        <Problems draft={draft} findings={findings} onPick={(line) => setCursor({ line })} />
      </section>
      <p class="muted">
        For a file that needs other files or profiles, use the{" "}
        <a href="/ui/stacks/-/new?meaning=compose">full editor</a>.
      </p>
    </>
  );
}

function Variables(props: PartProps & { kind: Kind }) {
  const { secrets } = props.application;
  const setSecrets = (next: typeof secrets) => props.change({ secrets: next });
  const add = (
    <Button small icon={KeyRound} onClick={() => setSecrets([...secrets, { name: "", value: "" }])}>
      Add secret
    </Button>
  );
  const notes = {
    git: "The review asks for those that the repository needs. They stand in for an uncommitted .env file.",
    image: "Variables become the environment, and secret ones files in /run/secrets.",
    compose: "",
    template: "Passwords are generated. The review names the variables that the template needs.",
  };
  return (
    <Card title="Variables" actions={add}>
      <Field {...VARIABLES_FIELD} {...bind(props, "variables")} />
      {secrets.map((secret, i) => {
        const edit = (part: Partial<typeof secret>) =>
          setSecrets(secrets.map((other) => (other === secret ? { ...secret, ...part } : other)));
        return (
          <div key={i} class="with-button">
            <div class="fields">
              <Field
                label="Secret's name"
                placeholder="DB_PASSWORD"
                required
                value={secret.name}
                onChange={(name) => edit({ name })}
              />
              <Field
                label="Secret's value"
                kind="password"
                autocomplete="new-password"
                placeholder="A random one"
                value={secret.value}
                onChange={(value) => edit({ value })}
              />
            </div>
            <RemoveButton
              name={secret.name || "the secret"}
              onClick={() => setSecrets(secrets.filter((other) => other !== secret))}
            />
          </div>
        );
      })}
      <small>
        {secrets.length > 0 && props.kind !== "image" && SECRET_HINT} {notes[props.kind]}
      </small>
    </Card>
  );
}

function AddressFields(props: PartProps & { kind: Kind }) {
  const { kind, application } = props;
  const services = useMemo(() => listServices(application.compose), [application.compose]);
  const chosen = services.includes(application.service) ? application.service : (services[0] ?? "");
  return (
    <Card title="Address">
      <ProxyOffNotice proxy={useProxy().data} />
      <Field
        label="Host name"
        placeholder="shop.example.com"
        hint={`It gets HTTPS and a certificate; point its DNS records at the nodes. ${kind === "template" ? "" : "Leave it empty if the compose file has routes, or none is needed."}`}
        required={kind === "template"}
        {...bind(props, "host")}
      />
      <div class="fields">
        {kind === "git" && <Field {...GIT_FIELDS.service} {...bind(props, "service")} />}
        {kind === "compose" && (
          <Field
            label="Service"
            options={services.map((name) => [name, name] as const)}
            {...bind(props, "service")}
            value={chosen}
          />
        )}
        {kind !== "template" && (
          <Field
            {...GIT_FIELDS.port}
            {...(kind !== "git" && { placeholder: "80" })}
            {...bind(props, "port")}
          />
        )}
      </div>
    </Card>
  );
}
