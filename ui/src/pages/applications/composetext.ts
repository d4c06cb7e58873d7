// Reads a compose file's services, and adds a route to one. The rest of the text stays as it is. Pure.

import { yamlLanguage } from "@codemirror/lang-yaml";
import { ROUTE_LABEL } from "../proxy/labels";

type Node = ReturnType<typeof yamlLanguage.parser.parse>["topNode"];

interface Entry {
  pair: Node;
  /** Missing for a key without a value. */
  value: Node | undefined;
}

function listEntries(text: string, mapping: Node | null | undefined): Map<string, Entry> {
  const entries = new Map<string, Entry>();
  for (const pair of mapping?.getChildren("Pair") ?? []) {
    const key = pair.getChild("Key");
    let value = key?.nextSibling;
    while (value && [":", "Comment"].includes(value.name)) value = value.nextSibling;
    const name = key && text.slice(key.from, key.to).replace(/^["']|["']$/g, "");
    if (name) entries.set(name, { pair, value: value ?? undefined });
  }
  return entries;
}

function findServices(text: string): Map<string, Entry> {
  const document = yamlLanguage.parser.parse(text).topNode.getChild("Document");
  const top = document?.getChild("BlockMapping") ?? document?.getChild("FlowMapping");
  return listEntries(text, listEntries(text, top).get("services")?.value);
}

export function listServices(text: string): string[] {
  return [...findServices(text).keys()];
}

/** Puts lines before the first entry or item of a collection; `flow` is their form in brackets. */
function prepend(text: string, collection: Node, block: string[], flow: string): string {
  const insert = (at: number, added: string) => text.slice(0, at) + added + text.slice(at);
  if (collection.name.startsWith("Flow")) return insert(collection.from + 1, `${flow}, `);
  const at = (collection.getChild("Pair") ?? collection.getChild("-") ?? collection).from;
  const indent = " ".repeat(at - text.lastIndexOf("\n", at - 1) - 1);
  return insert(at, block.map((line) => `${line}\n${indent}`).join(""));
}

/** Throws if the place of the label is shared with other services, or comes from elsewhere. */
export function addRouteLabel(text: string, service: string, route: string): string {
  const refusal = new Error(
    `The host name cannot be added to the service ${service} here. Leave it empty, and write ${ROUTE_LABEL}: ${route} under deploy.labels of the service.`,
  );
  let node = findServices(text).get(service)?.value;
  const missing = ["deploy", "labels"];
  while (node && missing[0]) {
    const entries = listEntries(text, node);
    const entry = entries.get(missing[0]);
    // A key of its own would hide the one that the merge brings.
    if (!entry && entries.has("<<")) throw refusal;
    if (!entry) break;
    node = entry.value;
    missing.shift();
  }
  const isList = node?.name.endsWith("Sequence") && !missing.length;
  if (!node || !(isList || node.name.endsWith("Mapping"))) throw refusal;
  const hasRoutes = text.slice(node.from, node.to).includes(ROUTE_LABEL);
  const label = hasRoutes ? `${ROUTE_LABEL}.main` : ROUTE_LABEL;
  if (isList) {
    const item = JSON.stringify(`${label}=${route}`);
    return prepend(text, node, [`- ${item}`], item);
  }
  const pair = `${label}: ${JSON.stringify(route)}`;
  const block = [...missing.map((key) => `${key}:`), pair].map(
    (line, depth) => "  ".repeat(depth) + line,
  );
  return prepend(
    text,
    node,
    block,
    missing.reduceRight((inner, key) => `${key}: {${inner}}`, pair),
  );
}
