// Every change goes through this dialog: its form, what it affects, and its CLI command.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "@/api/client";
import { withAccepted } from "@/api/consent";
import type { Consequence } from "@/api/wire";
import { grouped, messageOf } from "@/lib/format";
import { reportChange } from "@/live/changes";
import { Button } from "./Button";
import { Command } from "./Code";
import { closeDialog, Dialog, openDialog } from "./Dialog";
import { Field, type FieldSpec } from "./Field";
import { Notice } from "./Notice";
import { toast } from "./Toasts";

const AFFECTED_SHOWN_MAX = 12;

export interface Action<K extends string = never> {
  title: string;
  /** The text of the button that runs it. */
  verb: string | ((values: Record<K, string>) => string);
  description?: ComponentChildren;
  danger?: boolean;
  wide?: boolean;
  fields?: Record<K, FieldSpec>;
  /** The objects that are removed, stopped or changed with it. */
  affects?: readonly string[];
  /** More content, below the fields. It may have fields of its own, which `set` their values. */
  preview?: (values: Record<K, string>, set: (name: K, value: string) => void) => ComponentChildren;
  command: (values: Record<K, string>) => string;
  /**
   * Sends the requests. A text that it returns is shown as a toast. An element replaces the form,
   * for a result that is shown only once. An error keeps the form open. It may also open the
   * action of a next step.
   */
  run: (values: Record<K, string>) => Promise<ComponentChildren>;
}

let opened = 0;

export function openAction<K extends string = never>(action: Action<K>): void {
  openDialog(<ActionDialog key={++opened} action={action} />);
}

function ActionDialog<K extends string>({ action }: { action: Action<K> }) {
  const fields = Object.entries<FieldSpec>(action.fields ?? {}) as [K, FieldSpec][];
  const [values, setValues] = useState(() => initialValues(fields));
  const [state, setState] = useState<{
    isBusy?: boolean;
    error?: string;
    result?: ComponentChildren;
  }>({});
  // What the manager has found about these values. Submitting them again accepts it.
  const [harms, setHarms] = useState<readonly Consequence[]>([]);
  const set = (name: K, value: string) => {
    setHarms([]);
    setValues((old) => ({ ...old, [name]: value }));
  };
  const isOpen = useRef(true);
  useEffect(
    () => () => {
      isOpen.current = false;
    },
    [],
  );

  async function submit(event: Event) {
    event.preventDefault();
    if (state.isBusy) return;
    setState({ isBusy: true });
    try {
      const number = opened;
      const result = await withAccepted(harms, () => action.run(values));
      if (typeof result === "string") toast(result);
      if (result && typeof result === "object") setState({ result });
      else if (isOpen.current && number === opened) closeDialog();
    } catch (error) {
      const found = error instanceof ApiError ? error.consequences : [];
      if (isOpen.current && found.length) {
        setHarms([...harms, ...found]);
        setState({});
      } else if (isOpen.current) setState({ error: messageOf(error) });
      else toast(`${action.title}: ${messageOf(error)}`, "bad");
    }
    reportChange();
  }

  if (state.result) {
    return (
      <Dialog title={action.title} wide={action.wide}>
        <div class="dialog-body">{state.result}</div>
        <footer>
          <Button kind="primary" onClick={closeDialog}>
            Done
          </Button>
        </footer>
      </Dialog>
    );
  }
  return (
    <Dialog title={action.title} wide={action.wide}>
      <form onSubmit={submit}>
        <div class="dialog-body">
          {action.description && <p>{action.description}</p>}
          {fields.map(([name, field]) => (
            <Field
              key={name}
              {...field}
              value={values[name]}
              onChange={(value) => set(name, value)}
            />
          ))}
          {action.affects && <Affected names={action.affects} />}
          {action.preview?.(values, set)}
          <div class="field">
            <span class="caption">On the command line</span>
            <Command text={action.command(values)} />
          </div>
          {harms.length > 0 && (
            <Failure key={harms.length} text={harms.map(({ Message }) => Message).join("\n")} />
          )}
          {state.error && <Failure text={state.error} />}
        </div>
        <footer>
          <Button onClick={closeDialog}>Cancel</Button>
          <Button
            submit
            kind={action.danger || harms.length ? "danger" : "primary"}
            busy={state.isBusy}
          >
            {typeof action.verb === "string" ? action.verb : action.verb(values)}
            {harms.length > 0 && " anyway"}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}

/** The end of a long form may be out of view. */
function Failure({ text }: { text: string }) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => void element.current?.scrollIntoView({ block: "center" }), []);
  return (
    <div ref={element}>
      <Notice tone="bad">{text}</Notice>
    </div>
  );
}

function initialValues<K extends string>(fields: [K, FieldSpec][]): Record<K, string> {
  const pairs = fields.map(([name, field]) => [
    name,
    field.initial ?? field.options?.[0]?.[0] ?? "",
  ]);
  return Object.fromEntries(pairs);
}

export function Affected({ names }: { names: readonly string[] }) {
  if (!names.length) return null;
  const more = names.length - AFFECTED_SHOWN_MAX;
  return (
    <div class="field">
      <span class="caption">This affects</span>
      <ul class="affected">
        {names.slice(0, AFFECTED_SHOWN_MAX).map((name) => (
          <li key={name}>{name}</li>
        ))}
        {more > 0 && <li>and {grouped(more)} more</li>}
      </ul>
    </div>
  );
}
