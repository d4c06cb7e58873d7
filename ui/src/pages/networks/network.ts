import { del, post } from "@/api/client";
import type { Network } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";
import { lines, parsePairs } from "@/lib/pairs";
import { path } from "@/router/match";
import { LABELS_FIELD, leaveTo } from "../common";
import { previewUsers } from "../uses";

export const subnetsOf = (network: Network) =>
  (network.IPAM?.Config ?? []).map(({ Subnet }) => Subnet).join(", ");

export function traitsOf({ Ingress, Attachable, Internal, Options }: Network): string {
  const traits = {
    ingress: Ingress,
    attachable: Attachable,
    internal: Internal,
    encrypted: Options && "encrypted" in Options,
  };
  return Object.entries(traits)
    .flatMap(([name, isSet]) => (isSet ? name : []))
    .join(", ");
}

export function create(collection: FieldSpec): void {
  openAction({
    title: "Create an overlay network",
    verb: "Create",
    fields: {
      name: { label: "Name", required: true },
      subnet: { label: "Subnet", placeholder: "Chosen automatically" },
      attachable: { label: "Standalone containers may join it", kind: "checkbox" },
      encrypted: { label: "Encrypt its traffic", kind: "checkbox" },
      internal: { label: "No access to the outside", kind: "checkbox" },
      labels: LABELS_FIELD,
      collection,
    },
    command: (values) =>
      cli(
        "network create",
        flag("subnet", values.subnet),
        values.attachable !== "" && "--attachable",
        values.encrypted !== "" && ["--opt", "encrypted"],
        values.internal !== "" && "--internal",
        flag("label", lines(values.labels)),
        flag("collection", values.collection),
        values.name || "NAME",
      ),
    run: async (values) => {
      const spec = {
        Name: values.name,
        Driver: "overlay",
        Attachable: Boolean(values.attachable),
        Internal: Boolean(values.internal),
        Options: values.encrypted ? { encrypted: "" } : {},
        IPAM: values.subnet ? { Config: [{ Subnet: values.subnet }] } : undefined,
        Labels: parsePairs(values.labels),
      };
      await post("/networks/create", spec, { query: { collection: values.collection } });
    },
  });
}

export function remove(network: Network): void {
  openAction({
    title: `Remove ${network.Name}`,
    verb: "Remove",
    danger: true,
    description:
      network.Ingress &&
      "Without the ingress network, no service can publish a port through the routing mesh.",
    affects: [`Network ${network.Name}`],
    preview: previewUsers("network", network.Id),
    command: () => cli("network rm", network.Name),
    run: async () => {
      await del(path`/networks/${network.Id}`);
      leaveTo("/networks");
    },
  });
}
