import { BadgeCheck } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { Key, Policy, SignedImage } from "@/api/wire";
import { openAction } from "@/components/action";
import { Badge, type Status } from "@/components/Badge";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Command } from "@/components/Code";
import { Loaded, Notice } from "@/components/Notice";
import { cli } from "@/lib/command";
import { capitalize, messageOf, plural, shortId } from "@/lib/format";
import { shortName } from "../names";
import { usePolicies } from "./api";
import { signedFormats } from "./verify";

function verify(name: string, image: SignedImage): void {
  openAction({
    title: `Verify ${shortName(name)}`,
    verb: "Verify",
    description: "Your browser checks the signatures. The key is not sent anywhere.",
    fields: {
      key: {
        label: "Public key",
        kind: "lines",
        required: true,
        placeholder: "-----BEGIN PUBLIC KEY-----",
      },
    },
    command: () => cli("image verify", "--key", "cosign.pub", name),
    run: async ({ key }) => {
      const formats = await signedFormats(key, image);
      if (!formats.length) throw new Error(`${shortName(name)} is not signed by this key.`);
      return (
        <Notice tone="good" title={`Signed by this key (${formats.join(", ")})`}>
          {image.Digest}
        </Notice>
      );
    },
  });
}

async function verdictOf(keys: readonly Key[], image: SignedImage): Promise<Status> {
  for (const { PEM, Fingerprint } of keys) {
    if ((await signedFormats(PEM, image)).length)
      return { tone: "good", label: `Signed by ${shortId(Fingerprint)}` };
  }
  return { tone: "bad", label: "Not signed by its keys" };
}

function Verdict({ policy, image }: { policy: Policy; image: SignedImage }) {
  const [verdict, setVerdict] = useState<{ of: SignedImage; status?: Status; error?: string }>();
  useEffect(() => {
    verdictOf(policy.Keys, image).then(
      (status) => setVerdict({ of: image, status }),
      (error) => setVerdict({ of: image, error: messageOf(error) }),
    );
  }, [policy, image]);
  const { status, error } =
    verdict?.of.Digest === image.Digest ? verdict : ({} as Partial<NonNullable<typeof verdict>>);
  return (
    <div class="row wrapped">
      {status ? (
        <Badge tone={status.tone}>{status.label}</Badge>
      ) : (
        <small>{error ?? "Verifying…"}</small>
      )}
      <a href="/ui/policies">Policy of {policy.Collection}</a>
    </div>
  );
}

export function Signatures({ name }: { name: string }) {
  const image = useResource<SignedImage>("/trust/v1/signatures", {
    query: { image: name },
    on: ["image"],
  });
  const policies = usePolicies().data?.filter(({ Kind }) => Kind === "signature") ?? [];
  const { data } = image;
  return (
    <Card
      title="Signatures"
      actions={
        data?.Signatures.length ? (
          <Button small icon={BadgeCheck} onClick={() => verify(name, data)}>
            Verify with a key
          </Button>
        ) : undefined
      }
    >
      <Loaded of={image}>
        {(found) => (
          <>
            {found.Error && <Notice tone="warn">{capitalize(found.Error)}</Notice>}
            <p>
              {found.Signatures.length
                ? `${plural(found.Signatures.length, "signature")} (${[...new Set(found.Signatures.map(({ Format }) => Format))].join(", ")}). One counts only if it is by a key that you trust.`
                : "This image has no signature."}
            </p>
            {policies.map((policy) => (
              <Verdict key={policy.Collection} policy={policy} image={found} />
            ))}
            <div class="field">
              <span class="caption">Sign it where your private key is</span>
              <Command text={cli("image sign", "--key", "cosign.key", name)} />
            </div>
          </>
        )}
      </Loaded>
    </Card>
  );
}
