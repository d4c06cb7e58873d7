import { del, post } from "@/api/client";
import type { Policy } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { checked } from "@/lib/edits";
import { capitalize, shortId } from "@/lib/format";
import { collectionChoice } from "../parts";
import { POLICIES } from "./api";

const SEVERITIES = ["high", "medium", "low", "negligible", "critical"];
const SCOPE =
  "It holds for the collection and all below it, whenever an image is new to a service. Running services stay.";
const PEM = /-----BEGIN PUBLIC KEY-----[^-]+-----END PUBLIC KEY-----/g;

export function describePolicy({ Kind, Keys, MaxSeverity }: Policy): string {
  if (Kind === "severity") return `No finding above ${MaxSeverity}`;
  return `Signed by ${Keys.map(({ Fingerprint }) => shortId(Fingerprint)).join(" or ")}`;
}

async function collectionField(policy?: Policy): Promise<FieldSpec> {
  if (!policy) return collectionChoice("trust.update");
  return { label: "Collection", options: [[policy.Collection, policy.Collection]] };
}

function warnField(policy?: Policy): FieldSpec {
  const initial = checked(Boolean(policy?.WarnOnly));
  return {
    label: "Only warn",
    kind: "checkbox",
    initial,
    hint: "Other images are admitted too, with a warning.",
  };
}

async function save(collection: string, spec: object) {
  await post(POLICIES, spec, { query: { collection } });
}

export const requireSignature = reportFailure(async (policy?: Policy) => {
  const collection = await collectionField(policy);
  const initial = policy?.Keys.map((key) => key.PEM.trim()).join("\n");
  const hint =
    "In PEM format, as in cosign.pub. With several, one is enough. They replace the former keys.";
  openAction({
    title: "Require a signature",
    verb: "Require",
    wide: true,
    description: SCOPE,
    fields: {
      collection,
      keys: { label: "Public keys", kind: "lines", required: true, initial, hint },
      warn: warnField(policy),
    },
    command: ({ collection, warn }) =>
      cli(
        "trust require",
        flag("collection", collection),
        flag("key", "cosign.pub"),
        Boolean(warn) && "--warn-only",
      ),
    run: async ({ collection, keys, warn }) => {
      // A private key that was pasted by mistake does not leave the browser.
      if (keys.replace(PEM, "").trim())
        throw new Error("Enter only public keys, each from BEGIN PUBLIC KEY to END PUBLIC KEY.");
      return save(collection, { Keys: keys.match(PEM) ?? [], WarnOnly: Boolean(warn) });
    },
  });
});

export const limitSeverity = reportFailure(async (policy?: Policy) => {
  const collection = await collectionField(policy);
  openAction({
    title: "Limit the severity of findings",
    verb: "Require",
    description: `${SCOPE} An image that cannot be scanned is refused.`,
    fields: {
      collection,
      severity: {
        label: "Worst allowed finding",
        initial: policy?.MaxSeverity,
        options: SEVERITIES.map((name) => [name, capitalize(name)]),
      },
      warn: warnField(policy),
    },
    command: ({ collection, severity, warn }) =>
      cli(
        "trust require",
        flag("collection", collection),
        flag("max-severity", severity),
        Boolean(warn) && "--warn-only",
      ),
    run: ({ collection, severity, warn }) =>
      save(collection, { MaxSeverity: severity, WarnOnly: Boolean(warn) }),
  });
});

export function edit(policy: Policy): void {
  (policy.Kind === "signature" ? requireSignature : limitSeverity)(policy);
}

export function remove(policy: Policy): void {
  const { Collection, Kind } = policy;
  openAction({
    title: `Remove the ${Kind} policy of ${Collection}`,
    verb: "Remove",
    danger: true,
    affects: [
      `${Collection} and all collections below it, which lose the rule “${describePolicy(policy)}”`,
    ],
    command: () => cli("trust rm", flag("kind", Kind), Collection),
    run: async () => {
      await del(POLICIES, { query: { collection: Collection, kind: Kind } });
    },
  });
}
