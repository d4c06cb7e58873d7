// Parts that several access pages share.

import { Pencil, Plus } from "lucide-preact";
import { Button } from "@/components/Button";
import { Facts } from "@/components/Card";
import type { FieldSpec } from "@/components/Field";
import { href } from "@/router/match";
import { verbsByKind } from "./rules";

export const DESCRIPTION_FIELD: FieldSpec = { label: "Description" };

interface ButtonProps {
  denied?: string;
  onClick: () => void;
}

export function CreateButton(props: ButtonProps & { noun: string; secondary?: boolean }) {
  const { noun, secondary, ...shared } = props;
  return (
    <Button {...shared} kind={secondary ? undefined : "primary"} icon={Plus}>
      Create {noun}
    </Button>
  );
}

export function EditButton(props: ButtonProps) {
  return (
    <Button {...props} icon={Pencil}>
      Edit
    </Button>
  );
}

export function CollectionLink({ path }: { path: string }) {
  // A narrow cell wraps it between its parts.
  const parts = path.split(/(?=\/)/).flatMap((part, i) => (i ? [<wbr key={i} />, part] : [part]));
  return <a href={href`/collections/${path}`}>{parts}</a>;
}

export function GroupLinks({ names }: { names: readonly string[] }) {
  if (!names.length) return <span class="muted">–</span>;
  return (
    <span class="links">
      {names.map((name) => (
        <a key={name} href={href`/teams/${name}`}>
          {name}
        </a>
      ))}
    </span>
  );
}

export function Chips({ of }: { of: readonly string[] }) {
  return (
    <span class="chips">
      {of.map((text) => (
        <code key={text}>{text}</code>
      ))}
    </span>
  );
}

export function ActionList({ actions }: { actions: readonly string[] }) {
  const rows = verbsByKind(actions).map(([kind, verbs]) => [kind, <Chips key={kind} of={verbs} />]);
  return <Facts of={Object.fromEntries(rows)} />;
}
