// The pages for images, and their entries in the sidebar.

import { Bug, Hammer, Package, ShieldCheck } from "lucide-preact";
import { lazy } from "@/router/lazy";
import type { Route } from "@/router/Routes";
import type { Entry } from "@/shell/entry";

type Pages = typeof import("./pages");

function at(name: keyof Pages, ...paths: string[]): Route[] {
  const page: Route["page"] = lazy(async () => (await import("./pages"))[name]);
  return paths.map((path) => ({ path, page }));
}

// No object has the name "-".
export const routes: readonly Route[] = [
  ...at("Repositories", "/repositories", "/repositories/-/:tab"),
  ...at("RepositoryPage", "/repositories/:name", "/repositories/:name/:tab"),
  ...at("ImagePage", "/images/:name/-/:tab", "/images/*name"),
  ...at("Builds", "/builds", "/builds/:tab"),
  ...at("Vulnerabilities", "/vulnerabilities", "/vulnerabilities/-/:tab"),
  ...at("VulnerabilityPage", "/vulnerabilities/:id"),
  ...at("Policies", "/policies"),
];

export const entries: readonly Entry[] = [
  { label: "Repositories", path: "/repositories", icon: Package, also: ["/images"] },
  { label: "Builds", path: "/builds", icon: Hammer },
  { label: "Vulnerabilities", path: "/vulnerabilities", icon: Bug },
  { label: "Policies", path: "/policies", icon: ShieldCheck },
];
