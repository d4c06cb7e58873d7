import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { pathname } from "@/router/location";

export type Link = readonly [label: string, href: string];

interface Props {
  title: string;
  subtitle?: ComponentChildren;
  /** The pages above this one. */
  crumbs?: readonly Link[];
  badge?: ComponentChildren;
  actions?: ComponentChildren;
  tabs?: readonly (Link | false)[];
  children?: ComponentChildren;
}

export function Page({ title, subtitle, crumbs, badge, actions, tabs, children }: Props) {
  useEffect(() => {
    document.title = `${title} · Swarm`;
  }, [title]);
  return (
    <div class="page">
      <header class="page-header">
        <div class="page-title">
          {crumbs && (
            <nav class="crumbs" aria-label="Breadcrumbs">
              {crumbs.map(([label, href]) => (
                <a key={href} href={href}>
                  {label}
                </a>
              ))}
            </nav>
          )}
          <div class="row">
            <h1>{title}</h1>
            {badge}
          </div>
          {subtitle && <p class="muted">{subtitle}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {tabs && <Tabs links={tabs.filter((tab) => tab !== false)} />}
      {children}
    </div>
  );
}

function Tabs({ links }: { links: readonly Link[] }) {
  const here = `/ui${pathname.value}`;
  return (
    <nav class="tabs" aria-label="Sections">
      {links.map(([label, href]) => (
        <a key={href} href={href} aria-current={href.split("?")[0] === here ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}
