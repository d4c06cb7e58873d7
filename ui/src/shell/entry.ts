import type { LucideIcon } from "lucide-preact";

/** A link in the sidebar. */
export interface Entry {
  label: string;
  /** Without the prefix /ui. The entry is marked as current on this page and those below it. */
  path: string;
  /** Other paths on and below which it is current. */
  also?: readonly string[];
  icon: LucideIcon;
  /** Returns a reason if the entry is to be hidden from this user. */
  hidden?: () => string | undefined;
}
