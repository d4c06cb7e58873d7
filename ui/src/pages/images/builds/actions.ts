import { del, post } from "@/api/client";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { nodeName, nodes } from "@/live/store";
import { path } from "@/router/match";
import { nodeReference } from "../../common";
import { previewUsers } from "../../uses";
import { collectionChoice } from "../parts";

export const publish = reportFailure(async () => {
  const collection = await collectionChoice("image.publish", "That of the image, or your default");
  openAction({
    title: "Publish an image",
    verb: "Publish",
    description:
      "It copies an image that only one node has into the store, so that every node can run it.",
    fields: {
      name: { label: "Name", required: true, placeholder: "shop:1" },
      node: {
        label: "From",
        options: [
          ["", "This manager"],
          ...nodes.value.map(({ ID }) => [ID, nodeName(ID)] as const),
        ],
      },
      collection,
    },
    command: ({ name, node, collection }) =>
      cli(
        "image publish",
        flag("node", node && nodeReference(node)),
        flag("collection", collection),
        name || "NAME",
      ),
    run: async (query) => {
      await post("/imagestore/v1/publish", undefined, { query });
    },
  });
});

export function unpublish(name: string): void {
  openAction({
    title: `Remove ${name}`,
    verb: "Remove",
    danger: true,
    description: "The image is deleted once no name, service or revision needs it.",
    affects: [`The name ${name} in the cluster’s store`],
    preview: previewUsers("image", name),
    command: () => cli("image rm", "--cluster", name),
    run: async () => {
      await del(path`/imagestore/v1/names/${name}`);
    },
  });
}
