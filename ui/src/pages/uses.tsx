// What uses an object, and what the user cannot do with it. The manager decides both.

import { useMemo } from "preact/hooks";
import { useResource } from "@/api/resource";
import type { ObjectUse, ObjectUser } from "@/api/wire";
import { Card } from "@/components/Card";
import { Notice } from "@/components/Notice";
import type { Column } from "@/components/Table";
import { capitalize } from "@/lib/format";
import { nodeName } from "@/live/store";
import { href } from "@/router/match";
import { UnreachableNodes } from "./common";
import { POLL_MS } from "./local";

type Kind = "secret" | "config" | "network" | "volume" | "image" | "node";
export type Uses = ReturnType<typeof useUses>;

/** Reads the use of all objects of a kind, or of one. */
export function useUses(kind: Kind, id?: string) {
  const { data, error, unreachable } = useResource<ObjectUse[]>(`/uses/v1/${kind}s`, {
    query: { id },
    on: [kind, "stack"],
    everyMs: POLL_MS,
  });
  const byId = useMemo(() => new Map(data?.map((use) => [use.ID, use])), [data]);
  return {
    error,
    unreachable,
    of: (key: string) => byId.get(key),
    /** The `denied` property of a button. After an error, the request itself has to tell. */
    refusal(key: string, action: "remove" | "update" | "role" = "remove"): string | undefined {
      if (!data && !error) return "This is still being checked.";
      const text = byId.get(key)?.Refusals[action];
      return text && capitalize(text);
    },
  };
}

function linkTo({ Kind, Name, NodeID }: ObjectUser): string {
  if (Kind === "container") return href`/containers/${NodeID}/${Name}`;
  if (Kind === "volume") return href`/volumes/-/${Name}`;
  return Kind === "stack" ? href`/stacks/${Name}` : href`/services/${Name}`;
}

const describeHidden = ({ Users, Hidden }: ObjectUse) =>
  `${Hidden}${Users.length ? " more" : ""} that you cannot see`;

export const isUsed = (use: ObjectUse | undefined) => Boolean(use?.Users.length || use?.Hidden);

/** The users in one line, for a table or a list of facts. */
export function UserLinks({ use }: { use: ObjectUse | undefined }) {
  if (!use || !isUsed(use)) return <span class="muted">{use && "–"}</span>;
  return (
    <span class="links">
      {use.Users.map((user) => (
        <a key={linkTo(user)} href={linkTo(user)} title={[user.Kind, ...user.Notes].join(", ")}>
          {user.Name}
        </a>
      ))}
      {use.Hidden > 0 && <span>{describeHidden(use)}</span>}
    </span>
  );
}

export function usedByColumn<T>(uses: Uses, keyOf: (row: T) => string): Column<T> {
  return {
    title: "Used by",
    optional: true,
    value: (row) => (uses.of(keyOf(row))?.Users ?? []).map(({ Name }) => Name).join(" "),
    cell: (row) => <UserLinks use={uses.of(keyOf(row))} />,
  };
}

function UserList({ uses, id, hasLinks }: { uses: Uses; id: string; hasLinks?: boolean }) {
  const use = uses.of(id);
  return (
    <>
      {uses.error && <Notice tone="warn">Cannot tell what uses it: {uses.error}</Notice>}
      <UnreachableNodes ids={uses.unreachable} />
      {use && !isUsed(use) && <p class="muted">Nothing uses it.</p>}
      {use && isUsed(use) && (
        <ul class="affected">
          {use.Users.map((user) => (
            <li key={linkTo(user)}>
              {capitalize(user.Kind)}{" "}
              {hasLinks ? <a href={linkTo(user)}>{user.Name}</a> : user.Name}
              {user.NodeID && ` on ${nodeName(user.NodeID)}`}
              {user.Notes.length > 0 && ` (${user.Notes.join(", ")})`}
            </li>
          ))}
          {use.Hidden > 0 && <li>{describeHidden(use)}</li>}
        </ul>
      )}
    </>
  );
}

export function UsedBy({ uses, id }: { uses: Uses; id: string }) {
  return (
    <Card title="Used by">
      <UserList uses={uses} id={id} hasLinks />
    </Card>
  );
}

function DialogUsers({ kind, id }: { kind: Kind; id: string }) {
  return (
    <div class="field">
      <span class="caption">Used by</span>
      <UserList uses={useUses(kind, id)} id={id} />
    </div>
  );
}

/** The `preview` of a dialog that changes or removes an object. */
export const previewUsers = (kind: Kind, id: string) => () => <DialogUsers kind={kind} id={id} />;
