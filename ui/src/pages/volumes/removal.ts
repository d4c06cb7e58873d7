import { del, post } from "@/api/client";
import type { Removal, RestoredVolume, TrashedVolume } from "@/api/wire";
import { openAction } from "@/components/action";
import { cli, flag } from "@/lib/command";
import { path } from "@/router/match";

export const TRASH = "/volumes/v1/trash";

/** What holds before a removal, when it is not known yet whether the node keeps the volume. */
export const TRASH_NOTE =
  "Its data goes to the trash, for two days by default, unless it belongs to a preview, has mount options or a plugin, or its node has no trash. Otherwise only a backup can restore it.";

/** Removes a volume, and says whether that can be taken back. */
export async function removeVolume(name: string, node?: string): Promise<string> {
  const removal = await del<Removal | undefined>(path`/volumes/${name}`, {
    query: { node, report: true },
  });
  const id = removal?.IDs[0];
  if (!id) return `Removed ${name}. Nothing is kept in the trash.`;
  const soon = removal.IsDiskShort ? " Its node's disk is nearly full, so it is deleted soon." : "";
  return `Removed ${name}.${soon} You can restore it under Storage, Trash.`;
}

export function restoreTrashed({ ID, Name }: Pick<TrashedVolume, "ID" | "Name">): void {
  const hint = "Choose another one if a new volume has taken its name.";
  const renamed = (name: string) => (name.trim() === Name ? "" : name.trim());
  openAction({
    title: `Restore ${Name} from the trash`,
    verb: "Restore",
    description: "The volume returns to its node, as it was when it was removed.",
    fields: { name: { label: "Name", initial: Name, required: true, hint } },
    command: ({ name }) => cli("volume trash restore", flag("name", renamed(name)), ID),
    run: async ({ name }) => {
      const found = await post<RestoredVolume>(`${TRASH}/restore`, {
        Volume: ID,
        Name: renamed(name),
      });
      return `Restored ${found.Name} on ${found.Node}.`;
    },
  });
}

export function purgeTrashed({ ID, Name, Nodes }: TrashedVolume): void {
  openAction({
    title: `Delete ${Name} for good`,
    verb: "Delete",
    danger: true,
    description: "After this, only a backup can restore it.",
    affects: [`The removed volume ${Name} on ${Nodes.join(", ")}, with all its files`],
    command: () => cli("volume trash purge", ID),
    run: async () => {
      await post(`${TRASH}/purge`, { Volumes: [ID] });
    },
  });
}
