import { Bell, CircleUser, LogOut, Menu, Moon, Search, Sun } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import type { Alert } from "@/api/wire";
import { Badge } from "@/components/Badge";
import { Button } from "@/components/Button";
import { reportFailure } from "@/components/Toasts";
import { plural } from "@/lib/format";
import { useOpenAlerts } from "@/pages/alerts/open";
import { pathname } from "@/router/location";
import { account, signOut } from "@/session/session";
import type { Entry } from "./entry";
import { type Section, visibleSections } from "./navigation";
import { openPalette } from "./Palette";
import { theme, toggleTheme } from "./theme";

const isBelow = (path: string) =>
  path === "/" ? pathname.value === "/" : `${pathname.value}/`.startsWith(`${path}/`);
const isCurrent = ({ path, also = [] }: Entry) => [path, ...also].some(isBelow);
const mark = (isMarked: boolean) => (isMarked ? "page" : undefined);

function AlertCount({ alerts }: { alerts: readonly Alert[] }) {
  const tone = alerts.some(({ Severity }) => Severity === "critical") ? "bad" : "warn";
  return <Badge tone={tone}>{alerts.length}</Badge>;
}

function SectionLinks({ section, alerts }: { section: Section; alerts: readonly Alert[] }) {
  const { label, icon: Icon, pages } = section;
  const isOpen = pages.some(isCurrent);
  const isSingle = pages[0]?.label === label;
  return (
    <>
      <a class="nav-link" href={`/ui${pages[0]?.path}`} aria-current={mark(isOpen && isSingle)}>
        <Icon />
        {label}
        {pages[0]?.path === "/alerts" && alerts.length > 0 && <AlertCount alerts={alerts} />}
      </a>
      {!isSingle && (
        <div class={isOpen ? "nav-pages" : "nav-pages closed"}>
          {pages.map((page) => (
            <a
              key={page.path}
              class="nav-link"
              href={`/ui${page.path}`}
              aria-current={mark(isCurrent(page))}
            >
              {page.label}
            </a>
          ))}
        </div>
      )}
    </>
  );
}

export function Sidebar() {
  const alerts = useOpenAlerts().data ?? [];
  const [isOpen, setOpen] = useState(false);
  const here = pathname.value;
  useEffect(() => setOpen(false), [here]);
  const isDark = theme.value === "dark";
  return (
    <header class={isOpen ? "sidebar open" : "sidebar"}>
      <div class="sidebar-top">
        <a class="brand" href="/ui/">
          Swarm
        </a>
        {alerts.length > 0 && (
          <a
            class="nav-link top-alerts"
            href="/ui/alerts"
            aria-label={plural(alerts.length, "open alert")}
          >
            <Bell />
            <AlertCount alerts={alerts} />
          </a>
        )}
        <span class="menu-toggle">
          <Button
            kind="quiet"
            icon={Menu}
            label="Menu"
            pressed={isOpen}
            onClick={() => setOpen(!isOpen)}
          />
        </span>
      </div>
      <div class="sidebar-menu">
        <button type="button" class="jump" onClick={openPalette}>
          <Search />
          Go to…
          <kbd>Ctrl K</kbd>
        </button>
        {/* A link to the present page closes the menu too. Enter on a link is a click. */}
        {/* biome-ignore lint/a11y/useKeyWithClickEvents: see above */}
        <nav aria-label="Main" onClick={() => setOpen(false)}>
          {visibleSections().map((section) => (
            <SectionLinks key={section.label} section={section} alerts={alerts} />
          ))}
        </nav>
        <div class="account">
          <a
            class="nav-link"
            href="/ui/profile"
            title="Profile"
            aria-current={mark(isBelow("/profile"))}
          >
            <CircleUser />
            <span class="truncate">{account.value?.Name}</span>
          </a>
          <Button
            kind="quiet"
            icon={isDark ? Sun : Moon}
            label={isDark ? "Use the light theme" : "Use the dark theme"}
            onClick={toggleTheme}
          />
          <Button kind="quiet" icon={LogOut} label="Sign out" onClick={reportFailure(signOut)} />
        </div>
      </div>
    </header>
  );
}
