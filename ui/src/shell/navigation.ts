// The entries of the sidebar and of the search dialog.

import {
  Archive,
  Bell,
  Box,
  Boxes,
  Database,
  FileCog,
  Gauge,
  Globe,
  KeyRound,
  LayoutGrid,
  Network,
  Package,
  Server,
  Trash2,
  Users,
} from "lucide-preact";
import { entries as accessEntries } from "@/pages/access";
import { entries as imageEntries } from "@/pages/images";
import { denied } from "@/session/rights";
import type { Entry } from "./entry";

/** An entry of the sidebar. It leads to its first page, and shows the others while one is open. */
export interface Section extends Omit<Entry, "path" | "hidden"> {
  pages: readonly Entry[];
}

const single = (page: Entry): Section => ({ ...page, pages: [page] });

const SECTIONS: readonly Section[] = [
  single({ label: "Applications", path: "/", icon: LayoutGrid, also: ["/stacks"] }),
  single({ label: "Alerts", path: "/alerts", icon: Bell, hidden: () => denied("alert.list") }),
  single({
    label: "Backups",
    path: "/backups",
    icon: Archive,
    hidden: () => denied("backup.list"),
  }),
  {
    label: "Workloads",
    icon: Boxes,
    pages: [
      { label: "Services", path: "/services", icon: Boxes, also: ["/tasks"] },
      { label: "Routes", path: "/routes", icon: Globe },
      { label: "Containers", path: "/containers", icon: Box },
      { label: "Secrets", path: "/secrets", icon: KeyRound },
      { label: "Configs", path: "/configs", icon: FileCog },
      { label: "Networks", path: "/networks", icon: Network },
    ],
  },
  {
    label: "Storage",
    icon: Database,
    pages: [
      { label: "Volumes", path: "/volumes", icon: Database },
      { label: "Trash", path: "/trash", icon: Trash2 },
    ],
  },
  { label: "Images", icon: Package, pages: imageEntries },
  {
    label: "Cluster",
    icon: Server,
    pages: [
      { label: "Health", path: "/cluster", icon: Gauge },
      { label: "Nodes", path: "/nodes", icon: Server, hidden: () => denied("node.list") },
    ],
  },
  { label: "Access", icon: Users, pages: accessEntries },
];

export function visibleSections(): Section[] {
  return SECTIONS.map((section) => ({
    ...section,
    pages: section.pages.filter((page) => !page.hidden?.()),
  })).filter(({ pages }) => pages.length);
}
