// The pages for users and their rights, and their entries in the sidebar.

import { FolderTree, IdCard, ScrollText, TicketCheck, User, Users } from "lucide-preact";
import { lazy } from "@/router/lazy";
import type { Route } from "@/router/Routes";
import { adminOnly } from "@/session/rights";
import type { Entry } from "@/shell/entry";

type Pages = typeof import("./pages");

function at(name: keyof Pages, ...paths: string[]): Route[] {
  const page: Route["page"] = lazy(async () => (await import("./pages"))[name]);
  return paths.map((path) => ({ path, page }));
}

export const routes: readonly Route[] = [
  ...at("Users", "/users"),
  ...at("UserPage", "/users/:name", "/users/:name/:tab"),
  ...at("Teams", "/teams"),
  ...at("TeamPage", "/teams/:name", "/teams/:name/:tab"),
  ...at("Roles", "/roles"),
  ...at("RolePage", "/roles/:name", "/roles/:name/:tab"),
  ...at("Collections", "/collections"),
  ...at("CollectionPage", "/collections/:path", "/collections/:path/:tab"),
  ...at("Grants", "/grants"),
  ...at("Audit", "/audit"),
  ...at("Profile", "/profile", "/profile/:tab"),
];

export const entries: readonly Entry[] = [
  { label: "Users", path: "/users", icon: User, hidden: adminOnly },
  { label: "Teams", path: "/teams", icon: Users },
  { label: "Collections", path: "/collections", icon: FolderTree },
  { label: "Roles", path: "/roles", icon: IdCard },
  { label: "Grants", path: "/grants", icon: TicketCheck },
  { label: "Audit log", path: "/audit", icon: ScrollText, hidden: adminOnly },
];
