import { CircleAlert, CircleCheck, Info, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Resource } from "@/api/resource";
import { capitalize } from "@/lib/format";
import type { Tone } from "./Badge";

const ICONS = { good: CircleCheck, warn: TriangleAlert, bad: CircleAlert, busy: Info, plain: Info };

interface Props {
  tone?: Tone;
  title?: string;
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

export function Notice({ tone = "plain", title, actions, children }: Props) {
  const Icon = ICONS[tone];
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon />
      <div class="notice-text">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {actions && <div class="row">{actions}</div>}
    </div>
  );
}

export function Loading() {
  return (
    <div class="loading" role="status">
      <span class="spinner" />
      Loading…
    </div>
  );
}

/** Shows a resource's data once it is there, and why it is missing or may be outdated. */
export function Loaded<T>(props: { of: Resource<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = props.of;
  return (
    <>
      {error && <Notice tone={data === undefined ? "bad" : "warn"}>{capitalize(error)}</Notice>}
      {data !== undefined ? props.children(data) : !error && <Loading />}
    </>
  );
}
