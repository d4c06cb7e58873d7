// The dialog that finds a page or an object by its name, and a service by its address.

import { Boxes, Globe, Layers, Server } from "lucide-preact";
import { useState } from "preact/hooks";
import { closeDialog, Dialog, openDialog } from "@/components/Dialog";
import { shortUrl } from "@/lib/format";
import { matcher } from "@/lib/lists";
import { nodeName, nodes, services, servicesByStack } from "@/live/store";
import { navigate } from "@/router/location";
import { href } from "@/router/match";
import { visibleSections } from "./navigation";
import { type Target, useObjects } from "./objects";

const RESULTS_MAX = 10;

function targets(): Target[] {
  const pages = visibleSections().flatMap(({ label, icon, pages }) =>
    pages[0] && pages[0].label !== label ? [{ label, icon, path: pages[0].path }, ...pages] : pages,
  );
  const stacks = [...servicesByStack.value.keys()];
  return [
    ...pages.map(({ label, icon, path }): Target => [label, "Page", icon, `/ui${path}`]),
    ...stacks.map((name): Target => [name, "Stack", Layers, href`/stacks/${name}`]),
    ...services.value.map(({ Name }): Target => [Name, "Service", Boxes, href`/services/${Name}`]),
    ...services.value.flatMap(({ Name, Addresses = [] }) =>
      Addresses.map((url): Target => [shortUrl(url), "Address", Globe, href`/services/${Name}`]),
    ),
    ...nodes.value.map(({ ID }): Target => [nodeName(ID), "Node", Server, href`/nodes/${ID}`]),
  ];
}

export function openPalette(): void {
  openDialog(<Palette />);
}

function Palette() {
  const [query, setQuery] = useState("");
  const [chosen, setChosen] = useState(0);
  const matches = matcher(shortUrl(query.trim()));
  const found = [...targets(), ...useObjects(Boolean(query))]
    .filter(([label, kind]) => matches(`${label} ${kind}`))
    .slice(0, RESULTS_MAX);

  function onKeyDown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: found.length - 1 }[event.key];
    const target = found[chosen];
    if (step !== undefined && target) setChosen((chosen + step) % found.length);
    else if (event.key === "Enter" && target) {
      closeDialog();
      navigate(target[3]);
    } else return;
    event.preventDefault();
  }

  return (
    <Dialog title="Go to">
      <div class="dialog-body">
        <input
          type="text"
          aria-label="Name"
          placeholder="A page, an object or an address"
          value={query}
          onKeyDown={onKeyDown}
          onInput={(event) => {
            setQuery(event.currentTarget.value);
            setChosen(0);
          }}
        />
        <div class="palette-results">
          {found.map(([label, kind, Icon, to], i) => (
            <a
              key={`${label} ${to}`}
              class="nav-link"
              href={to}
              aria-current={i === chosen || undefined}
              onClick={closeDialog}
            >
              <Icon />
              <span class="truncate">{label}</span>
              <small>{kind}</small>
            </a>
          ))}
          {!found.length && <p class="muted">Nothing has this name.</p>}
        </div>
      </div>
    </Dialog>
  );
}
