import type { ComponentChildren } from "preact";

interface Props {
  title?: string;
  actions?: ComponentChildren;
  /** No padding, for lists that reach the edges. */
  flush?: boolean;
  children: ComponentChildren;
}

export function Card({ title, actions, flush, children }: Props) {
  return (
    <section class="card">
      {title && (
        <header class="card-header">
          <h2>{title}</h2>
          {actions && <div class="row">{actions}</div>}
        </header>
      )}
      <div class={flush ? undefined : "card-body"}>{children}</div>
    </section>
  );
}

/** Named values. Those that are empty, `false` or `undefined` are left out. */
export function Facts({ of }: { of: Record<string, ComponentChildren> }) {
  return (
    <dl class="facts">
      {Object.entries(of)
        .filter(([, value]) => value || value === 0)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}
