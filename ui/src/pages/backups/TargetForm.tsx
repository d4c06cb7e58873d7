import { useState } from "preact/hooks";
import { post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { Coverage, Target } from "@/api/wire";
import { openAction } from "@/components/action";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Field } from "@/components/Field";
import { Loaded, Notice } from "@/components/Notice";
import { Page } from "@/components/Page";
import { capitalize } from "@/lib/format";
import { navigate } from "@/router/location";
import { TARGET } from "./api";
import { buildAccess, formatSetCommand, PROVIDERS, type Provider, type Values } from "./providers";
import { RecoveryKey } from "./RecoveryKey";

type Kind = keyof typeof PROVIDERS;

export function TargetForm() {
  const target = useResource<Target>(TARGET, { isCached: false });
  return (
    <Page title="Backup target" crumbs={[["Backups", "/ui/backups"]]}>
      <Loaded of={target}>{(present) => <Form present={present} />}</Loaded>
    </Page>
  );
}

/** The fields that show the present target. Its credentials are never shown. */
function readPresent({ URL: url, Endpoint }: Target): [Kind, Values] {
  const [, bucket, folder] = /^s3:\/\/([^/]+)\/?(.*)/.exec(url) ?? [];
  if (bucket) return [Endpoint ? "s3" : "amazon", { bucket, folder, endpoint: Endpoint }];
  if (url.startsWith("sftp:")) return ["sftp", { url }];
  return url ? ["directory", { path: url }] : ["amazon", {}];
}

function Result({ coverage: { Included, Excluded, Unknown } }: { coverage: Coverage }) {
  const missing = [...Unknown, ...Excluded];
  return (
    <>
      <Notice tone="good" title="The target has passed its test">
        {["From now on, these are backed up:", ...Included.map(capitalize)].join("\n")}
      </Notice>
      {missing.length > 0 && (
        <Notice tone="warn" title="Not backed up">
          {missing.map(capitalize).join("\n")}
        </Notice>
      )}
    </>
  );
}

function Form({ present }: { present: Target }) {
  const [kind, setKind] = useState(() => readPresent(present)[0]);
  const [values, setValues] = useState(() => readPresent(present)[1]);
  const [recipient, setRecipient] = useState("");
  const provider: Provider = PROVIDERS[kind];
  const access = buildAccess(provider, values);
  const isSame = access.URL === present.URL;
  const bind = (name: string) => ({
    value: values[name] ?? "",
    onChange: (value: string) => setValues((old) => ({ ...old, [name]: value })),
  });

  function submit(event: Event) {
    event.preventDefault();
    const { force } = values;
    openAction({
      title: "Test and set the target",
      verb: "Test and set",
      danger: Boolean(force),
      description: `A few bytes are backed up to ${access.URL}, and restored. If that fails, nothing changes.`,
      affects: force
        ? [`The backups in ${present.URL}, which stay there but are no longer listed`]
        : [],
      command: () => formatSetCommand(access, values, Boolean(recipient)),
      run: async () => {
        const body = {
          Access: access,
          Recipient: recipient,
          Schedule: values.schedule?.trim(),
          DrillSchedule: values.drills?.trim(),
          Force: Boolean(force),
        };
        const coverage = await post<Coverage>(TARGET, body);
        navigate("/ui/backups");
        return <Result coverage={coverage} />;
      },
    });
  }

  return (
    <form class="form-page page-form" onSubmit={submit}>
      <Card title="1. Where the backups go">
        <Field
          label="Provider"
          options={Object.entries(PROVIDERS).map(([key, { label }]) => [key, label] as const)}
          hint={provider.note}
          value={kind}
          onChange={(value) => setKind(value as Kind)}
        />
        <div class="fields">
          {Object.entries(provider.fields).map(([name, field]) => (
            <Field key={name} {...field} required={field.required && !isSame} {...bind(name)} />
          ))}
        </div>
        {present.URL && isSame && <small>Credentials that you leave empty stay as they are.</small>}
        {present.URL && (
          <Field
            kind="checkbox"
            label={`Start afresh, and leave the backups in ${present.URL} behind`}
            {...bind("force")}
          />
        )}
      </Card>
      <Card title={present.URL ? "2. Another recovery key (optional)" : "2. The recovery key"}>
        <RecoveryKey onRecipient={setRecipient} />
      </Card>
      <Card title="3. When">
        <div class="fields">
          <Field
            label="Schedule"
            placeholder={present.Schedule || "0 3 * * *"}
            hint="A cron expression in UTC."
            {...bind("schedule")}
          />
          <Field
            label="Drills"
            placeholder={present.DrillSchedule || "off"}
            hint="When to rehearse a restore: a cron expression, or off."
            {...bind("drills")}
          />
        </div>
      </Card>
      <div class="row">
        <Button
          submit
          kind="primary"
          denied={!recipient && !present.URL && "Save the recovery key first, and choose its file."}
        >
          Test and set
        </Button>
      </div>
    </form>
  );
}
