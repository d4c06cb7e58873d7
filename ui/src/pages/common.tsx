// Parts that the pages of several kinds of objects share.

import { SearchX, Trash2 } from "lucide-preact";
import { useResource } from "@/api/resource";
import { Button } from "@/components/Button";
import { Card } from "@/components/Card";
import { Json } from "@/components/Code";
import { Empty } from "@/components/Empty";
import type { FieldSpec } from "@/components/Field";
import { Loaded, Loading, Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { nodeName, nodes, nodesById } from "@/live/store";
import { navigate, pathname } from "@/router/location";
import { href } from "@/router/match";

export const LABELS_FIELD: FieldSpec = {
  label: "Labels",
  kind: "lines",
  hint: "One key=value on each line.",
};

/** The page of an object that is not in the live store, or not yet. */
export function Missing(props: { noun: string; name: string; list: Link; isKnown: unknown }) {
  if (!props.isKnown) return <Loading />;
  return (
    <Page title={props.name} crumbs={[props.list]}>
      <Card flush>
        <Empty icon={SearchX} title={`No such ${props.noun}`}>
          It has been removed, or is in a collection that you cannot see.
        </Empty>
      </Card>
    </Page>
  );
}

export function Inspect({ path, version }: { path: string; version?: string | number }) {
  return <Loaded of={useResource(path, { version })}>{(data) => <Json value={data} />}</Loaded>;
}

export function NodeLink({ id }: { id: string | undefined }) {
  if (!id) return <span class="muted">–</span>;
  if (!nodesById.value?.has(id)) return <span class="mono">{nodeName(id)}</span>;
  return <a href={href`/nodes/${id}`}>{nodeName(id)}</a>;
}

export function RemoveButton(props: { name?: string; denied?: string; onClick: () => void }) {
  const { name, ...shared } = props;
  if (name) return <Button {...shared} kind="quiet" small icon={Trash2} label={`Remove ${name}`} />;
  return (
    <Button {...shared} icon={Trash2}>
      Remove
    </Button>
  );
}

/** Names the nodes that are missing from a list of all nodes' objects. */
export function UnreachableNodes({ ids }: { ids: readonly string[] | undefined }) {
  if (!ids?.length) return null;
  return (
    <Notice tone="warn">
      This is incomplete: there is no response from {ids.map(nodeName).join(", ")}.
    </Notice>
  );
}

/** What a command calls a node: its name, unless that is hidden or not unique. */
export function nodeReference(id: string): string {
  const namesakes = nodes.value.filter(({ ID }) => nodeName(ID) === nodeName(id));
  return namesakes.length === 1 ? nodeName(id) : id;
}

/** Goes from the page of a removed object to its list. On the list itself, the filters stay. */
export function leaveTo(list: string): void {
  if (pathname.value !== list) navigate(`/ui${list}`);
}

/** The API has a phrase in place of the services that the user may not see. */
export function ServiceLinks({ names, empty = "–" }: { names: readonly string[]; empty?: string }) {
  if (!names.length) return <span class="muted">{empty}</span>;
  return (
    <span class="links">
      {names.map((name) =>
        name.startsWith("(") ? (
          <span key={name}>{name}</span>
        ) : (
          <a key={name} href={href`/services/${name}`}>
            {name}
          </a>
        ),
      )}
    </span>
  );
}
