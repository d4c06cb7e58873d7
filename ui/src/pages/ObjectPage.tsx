import type { ComponentChildren } from "preact";
import type { Resource } from "@/api/resource";
import { Json } from "@/components/Code";
import { Loading, Notice } from "@/components/Notice";
import { type Link, Page } from "@/components/Page";
import { capitalize } from "@/lib/format";

interface Props<T> {
  of: Resource<T>;
  list: Link;
  /** The address of the first tab. */
  base: string;
  tab: string | undefined;
  /** Tabs between Details and Inspect, by their names in the address. */
  tabs?: Record<string, (object: T) => ComponentChildren>;
  title: (object: T) => string;
  badge?: (object: T) => ComponentChildren;
  actions: (object: T) => ComponentChildren;
  children: (object: T) => ComponentChildren;
}

/** The page of an object that is read with a request: its details, and its JSON. */
export function ObjectPage<T>(props: Props<T>) {
  const { data, error } = props.of;
  const { list, base, tab } = props;
  if (data === undefined && !error) return <Loading />;
  if (data === undefined) {
    return (
      <Page title="Not available" crumbs={[list]}>
        <Notice tone="bad">{capitalize(error ?? "")}</Notice>
      </Page>
    );
  }
  const tabs = Object.entries({ ...props.tabs, inspect: (object: T) => <Json value={object} /> });
  const content = tabs.find(([name]) => name === tab)?.[1] ?? props.children;
  return (
    <Page
      title={props.title(data)}
      crumbs={[list]}
      badge={props.badge?.(data)}
      actions={props.actions(data)}
      tabs={[
        ["Details", base],
        ...tabs.map(([name]): Link => [capitalize(name), `${base}/${name}`]),
      ]}
    >
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      {content(data)}
    </Page>
  );
}
