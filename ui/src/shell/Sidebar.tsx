import { CircleUser, LogOut, Menu, Moon, Search, Sun } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { reportFailure } from "@/components/Toasts";
import { pathname } from "@/router/location";
import { account, signOut } from "@/session/session";
import { visibleGroups } from "./navigation";
import { openPalette } from "./Palette";
import { theme, toggleTheme } from "./theme";

export function Sidebar() {
  const [isOpen, setOpen] = useState(false);
  const here = pathname.value;
  useEffect(() => setOpen(false), [here]);
  const current = (path: string) => (`${here}/`.startsWith(`${path}/`) ? "page" : undefined);
  const isDark = theme.value === "dark";
  return (
    <header class={isOpen ? "sidebar open" : "sidebar"}>
      <div class="sidebar-top">
        <a class="brand" href="/ui/">
          Swarm
        </a>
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
        <nav aria-label="Main">
          {visibleGroups().map(([title, entries]) => (
            <div key={title}>
              {title && <div class="nav-group">{title}</div>}
              {entries.map(({ label, path, icon: Icon }) => (
                <a key={path} class="nav-link" href={`/ui${path}`} aria-current={current(path)}>
                  <Icon />
                  {label}
                </a>
              ))}
            </div>
          ))}
        </nav>
        <div class="account">
          <a class="nav-link" href="/ui/profile" title="Profile" aria-current={current("/profile")}>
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
