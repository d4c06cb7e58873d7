import { del, post } from "@/api/client";
import type { Dismissal } from "@/api/wire";
import { openAction } from "@/components/action";
import { reportFailure } from "@/components/Toasts";
import { cli, flag } from "@/lib/command";
import { parseDuration } from "@/lib/units";
import { path } from "@/router/match";
import { collectionChoice } from "../parts";
import { SCANS } from "./api";

interface Scope {
  image?: string;
  package?: string;
}

export const dismiss = reportFailure(async (id: string, scope: Scope) => {
  const collection = await collectionChoice("vuln.dismiss", "That of the image, or your default");
  openAction({
    title: `Dismiss ${id}`,
    verb: "Dismiss",
    description:
      "Until the dismissal expires, its findings are hidden, and policies in its collection ignore them.",
    fields: {
      reason: { label: "Reason", required: true },
      expiry: { label: "For", required: true, initial: "30d" },
      image: {
        label: "Only for the image",
        initial: scope.image,
        placeholder: "All images",
        hint: "Without a tag.",
      },
      name: { label: "Only for the package", initial: scope.package, placeholder: "All packages" },
      collection,
    },
    command: ({ reason, expiry, image, name, collection }) =>
      cli(
        "vuln dismiss",
        [flag("reason", reason || "REASON"), flag("expiry", expiry)],
        [flag("image", image), flag("package", name), flag("collection", collection)],
        id,
      ),
    run: async ({ reason, expiry, image, name, collection }) => {
      const ExpiresAt = new Date(Date.now() + 1000 * parseDuration(expiry)).toISOString();
      const body = { Vulnerability: id, Image: image, Package: name, Reason: reason, ExpiresAt };
      const created = await post<Dismissal>(`${SCANS}/dismissals`, body, { query: { collection } });
      return `Dismissed ${id} in ${created.Collection}.`;
    },
  });
});

export function scopeOf({ Repository, Package, Collection }: Dismissal): string {
  return `${Package ? `${Package} in ` : ""}${Repository || "all images"}, in ${Collection}`;
}

export function undismiss(dismissal: Dismissal): void {
  const { ID, Vulnerability } = dismissal;
  openAction({
    title: `Remove the dismissal of ${Vulnerability}`,
    verb: "Remove",
    danger: true,
    description: "Its findings count again, also for policies.",
    affects: [`${Vulnerability} for ${scopeOf(dismissal)}`],
    command: () => cli("vuln undismiss", ID),
    run: async () => {
      await del(SCANS + path`/dismissals/${ID}`);
    },
  });
}
