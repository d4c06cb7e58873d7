import { get, post } from "@/api/client";
import { useResource } from "@/api/resource";
import type { ClusterVolumeList, Volume } from "@/api/wire";
import { openAction } from "@/components/action";
import type { FieldSpec } from "@/components/Field";
import { cli, flag } from "@/lib/command";
import { lines, parsePairs } from "@/lib/pairs";
import { nodeName } from "@/live/store";
import { removeVolume, TRASH_NOTE } from "@/pages/volumes/removal";
import { LABELS_FIELD, leaveTo, nodeReference } from "../common";
import { nodeField, POLL_MS } from "../local";
import { previewUsers } from "../uses";

/** The volumes of all nodes, also of those that do not respond. */
export function useVolumes() {
  return useResource<ClusterVolumeList>("/volumes", {
    query: { node: "*" },
    everyMs: POLL_MS,
  });
}

/** The API would take the creation of a volume that exists for a change of it. */
export async function checkNameIsFree(name: string, node?: string): Promise<void> {
  const { Volumes } = await get<ClusterVolumeList>("/volumes", { query: { node } });
  if (Volumes?.some(({ Name }) => Name === name))
    throw new Error(`Volume ${name} already exists${node ? ` on ${nodeName(node)}` : ""}.`);
}

export function create(collection: FieldSpec): void {
  openAction({
    title: "Create a volume",
    verb: "Create",
    fields: {
      name: { label: "Name", required: true },
      node: nodeField(),
      labels: LABELS_FIELD,
      collection,
    },
    command: ({ name, node, labels, collection }) =>
      cli(
        "volume create",
        flag("node", nodeReference(node)),
        flag("label", lines(labels)),
        flag("collection", collection),
        name || "NAME",
      ),
    run: async ({ name, node, labels, collection }) => {
      await checkNameIsFree(name, node);
      await post(
        "/volumes/create",
        { Name: name, Labels: parsePairs(labels) },
        { query: { node, collection } },
      );
    },
  });
}

export function remove(node: string, { Name }: Volume): void {
  openAction({
    title: `Remove ${Name}`,
    verb: "Remove",
    danger: true,
    description: TRASH_NOTE,
    affects: [`Volume ${Name} on ${nodeName(node)}, with all its files`],
    preview: previewUsers("volume", `${node}/${Name}`),
    command: () => cli("volume rm", flag("node", nodeReference(node)), Name),
    run: async () => {
      const message = await removeVolume(Name, node);
      leaveTo("/volumes");
      return message;
    },
  });
}
