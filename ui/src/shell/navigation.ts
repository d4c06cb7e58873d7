// The entries of the sidebar and of the search dialog.

import {
  Archive,
  Bell,
  Box,
  Boxes,
  Database,
  FileCog,
  Globe,
  KeyRound,
  Layers,
  LayoutDashboard,
  Network,
  Server,
} from "lucide-preact";
import { entries as accessEntries } from "@/pages/access";
import { entries as imageEntries } from "@/pages/images";
import { denied } from "@/session/rights";
import type { Entry } from "./entry";

const GROUPS: [title: string, entries: readonly Entry[]][] = [
  [
    "",
    [
      { label: "Overview", path: "/", icon: LayoutDashboard },
      { label: "Alerts", path: "/alerts", icon: Bell, hidden: () => denied("alert.list") },
    ],
  ],
  [
    "Workloads",
    [
      { label: "Stacks", path: "/stacks", icon: Layers },
      { label: "Services", path: "/services", icon: Boxes },
      { label: "Routes", path: "/routes", icon: Globe },
      { label: "Containers", path: "/containers", icon: Box },
    ],
  ],
  [
    "Resources",
    [
      { label: "Nodes", path: "/nodes", icon: Server, hidden: () => denied("node.list") },
      { label: "Networks", path: "/networks", icon: Network },
      { label: "Volumes", path: "/volumes", icon: Database },
      { label: "Backups", path: "/backups", icon: Archive, hidden: () => denied("backup.list") },
      { label: "Secrets", path: "/secrets", icon: KeyRound },
      { label: "Configs", path: "/configs", icon: FileCog },
    ],
  ],
  ["Images", imageEntries],
  ["Access", accessEntries],
];

export function visibleGroups(): [title: string, entries: Entry[]][] {
  return GROUPS.flatMap(([title, entries]) => {
    const visible = entries.filter((entry) => !entry.hidden?.());
    return visible.length ? [[title, visible]] : [];
  });
}
