// Routes in a service's labels, as `--route-add` and `--route-rm` change them. Pure.
// The manager validates them; `proto/routing/routes.py` has the grammar.

import type { Labels } from "@/api/labels";

export const ROUTE_LABEL = "swarm.route";

/** The text of each route in a label, with its options. */
function splitRoutes(text: string): string[] {
  const routes: string[][] = [];
  for (const word of text.match(/[^,\s]+/g) ?? []) {
    const last = routes.at(-1);
    if (last && /^[A-Za-z-]+(=|$)/.test(word)) last.push(word);
    else routes.push([word]);
  }
  return routes.map((words) => words.join(","));
}

/** The host and path of a route. */
export function routeName(text: string): string {
  const [host = "", ...path] = (text.split(",", 1)[0] ?? "").replace(/:\d+/, "").split("/");
  return [host.toLowerCase().replace(/\.$/, ""), ...path].join("/").replace(/\/+$/, "");
}

/** Writes a route. The address may be pasted from a browser, with its scheme. */
export function formatRoute(address: string, port: string, options = ""): string {
  const name = address.trim().replace(/^https?:\/\/|\/+$/gi, "");
  return [`${name}:${port.trim()}`, ...(options.match(/[^,\s]+/g) ?? [])].join(",");
}

/** Like `formatRoute`, but throws if the text would be read as something else than one route. */
export function checkRoute(address: string, port: string, options = ""): string {
  const route = formatRoute(address, port, options);
  if (/[\s,]/.test(address.trim()) || /:.*:/.test(route.split(",", 1)[0] ?? ""))
    throw new Error(
      `“${address}” is not a host name. Write one such as shop.example.com, without a port.`,
    );
  if (splitRoutes(route).length > 1)
    throw new Error("Write each option as NAME or NAME=VALUE, such as hsts or rate=10/s.");
  return route;
}

const listRouteLabels = (labels: Labels = {}) =>
  Object.entries(labels).filter(([label]) => `${label}.`.startsWith(`${ROUTE_LABEL}.`));

/** The text of a service's route, given its host and path. */
export function findRoute(labels: Labels | undefined, name: string): string | undefined {
  const routes = listRouteLabels(labels).flatMap(([, text]) => splitRoutes(text));
  return routes.find((text) => routeName(text) === name);
}

/** The lines of a compose file with all routes of a service. */
export function formatRouteLabels(labels: Labels): string[] {
  const lines = listRouteLabels(labels).map(
    ([label, text]) => `    ${label}: ${JSON.stringify(text.replaceAll("$", "$$$$"))}`,
  );
  return lines.length ? ["deploy:", "  labels:", ...lines] : [];
}

/** Removes a route by its name, and adds one in place of any with the same name. */
export function changeRoutes(
  labels: Labels = {},
  change: { add?: string; remove?: string },
): Labels {
  const dropped = [change.add, change.remove].map((text) => text && routeName(text));
  const changed = { ...labels };
  for (const [label, value] of listRouteLabels(labels)) {
    const routes = splitRoutes(value);
    const kept = routes.filter((text) => !dropped.includes(routeName(text)));
    if (kept.length === routes.length) continue;
    if (kept.length) changed[label] = kept.join(" ");
    else delete changed[label];
  }
  if (change.add)
    changed[ROUTE_LABEL] = [...splitRoutes(changed[ROUTE_LABEL] ?? ""), change.add].join(" ");
  return changed;
}
