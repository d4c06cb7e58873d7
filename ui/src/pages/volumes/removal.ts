import { del } from "@/api/client";
import type { Removal } from "@/api/wire";
import { path } from "@/router/match";

/** What holds before a removal, when it is not known yet whether the node keeps the volume. */
export const TRASH_NOTE =
  "Its data goes to the trash, for two days by default, unless it belongs to a preview, has mount options or a plugin, or its node has no trash. Otherwise only a backup can restore it.";

/** Removes a volume, and says whether that can be taken back. An earlier node reports nothing. */
export async function removeVolume(name: string, node?: string): Promise<string> {
  const removal = await del<Removal | undefined>(path`/volumes/${name}`, {
    query: { node, report: true },
  });
  const id = removal?.IDs[0];
  if (!id) return `Removed ${name}. Nothing is kept in the trash.`;
  const soon = removal.IsDiskShort ? " Its node's disk is nearly full, so it is deleted soon." : "";
  return `Removed ${name}.${soon} To take that back, run: swarm volume trash restore ${id}`;
}
