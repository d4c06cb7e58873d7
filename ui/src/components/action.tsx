// Every change goes through this dialog: its form, its CLI command, and what the API says about it.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { createChange, formatHarms, runChange } from "@/api/change";
import { ApiError } from "@/api/client";
import { type Plan, sendUpdate, type Update } from "@/api/update";
import type { Consequence } from "@/api/wire";
import { nameFields } from "@/lib/command";
import { capitalize, grouped, messageOf } from "@/lib/format";
import { reportChange } from "@/live/changes";
import { Button } from "./Button";
import { Command } from "./Code";
import { closeDialog, Dialog, openDialog } from "./Dialog";
import { Field, type FieldSpec } from "./Field";
import { Notice } from "./Notice";
import { toast } from "./Toasts";
import { usePlan } from "./usePlan";

const AFFECTED_SHOWN_MAX = 12;

export interface Action<K extends string = never> {
  title: string;
  /** The text of the button that runs it. */
  verb: string | ((values: Record<K, string>) => string);
  description?: ComponentChildren;
  danger?: boolean;
  wide?: boolean;
  /** A field that is named like a flag takes that flag's place in errors. */
  fields?: Record<K, FieldSpec>;
  /** The result of a dry run. It is shown before the button, which accepts its harms. */
  plan?: Plan;
  /** Why the API takes it only with `force`. This is shown like a harm, which the button accepts. */
  obstacle?: string | false;
  /** The objects that are removed, stopped or changed with it. */
  affects?: readonly string[];
  /** More content, below the fields. It may have fields of its own, which `set` their values. */
  preview?: (values: Record<K, string>, set: (name: K, value: string) => void) => ComponentChildren;
  command: (values: Record<K, string>) => string;
  /** The flag with which the command accepts harm, if that is not `--accept`. */
  acceptFlag?: string;
}

interface Described<K extends string> {
  /** Describes an update, and only reads. The dialog shows its dry run, and sends it. */
  request: (values: Record<K, string>) => Promise<Update>;
  run?: never;
}

interface Scripted<K extends string> {
  request?: never;
  /**
   * Sends the requests, and may open the action of a next step. The dialog reports that the API
   * has accepted them, with its warnings; an error keeps the form open. Return only what a response
   * says: a text for a toast, or an element that replaces the form.
   */
  // biome-ignore lint/suspicious/noConfusingVoidType: most dialogs return nothing
  run: (values: Record<K, string>) => Promise<ComponentChildren | void>;
}

type Effect<K extends string> = Described<K> | Scripted<K>;

let opened = 0;

export function openAction<K extends string = never>(action: Action<K> & Effect<K>): void {
  openDialog(<ActionDialog key={++opened} action={action} />);
}

function ActionDialog<K extends string>({ action }: { action: Action<K> & Effect<K> }) {
  const fields = Object.entries<FieldSpec>(action.fields ?? {}) as [K, FieldSpec][];
  const [values, setValues] = useState(() => initialValues(fields));
  const [state, setState] = useState<{
    isBusy?: boolean;
    error?: string;
    result?: ComponentChildren;
    warnings?: readonly string[];
  }>({});
  const { request } = action;
  const [sent, setSent] = useState<object>();
  const isComplete = fields.every(([name, field]) => !field.required || values[name]);
  const planning = usePlan(
    request && isComplete && sent !== values ? () => request(values) : undefined,
    values,
  );
  const plan = planning.plan ?? action.plan;
  const foreseen = plan?.Warnings ?? [];
  // What the manager has found about these values. Submitting them accepts it.
  const [refused, setRefused] = useState<readonly Consequence[]>([]);
  const harms = [...(plan?.Consequences ?? []), ...refused];
  const set = (name: K, value: string) => {
    setRefused([]);
    setState((old) => ({ ...old, error: undefined }));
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
    if (state.isBusy || planning.isUnread) return;
    setSent(values);
    setState({ isBusy: true });
    const [number, change] = [opened, createChange(harms, Boolean(action.obstacle))];
    const isShown = () => isOpen.current && number === opened;
    // The API repeats an accepted harm as a warning.
    const listNew = () =>
      [...change.warnings].filter((text) => !foreseen.includes(text) && !isAmong(harms, text));
    try {
      const result = await runChange(change, async () =>
        action.request ? sendUpdate(await action.request(values)) : action.run(values),
      );
      const isLastStep = change.isMade && number === opened;
      const warnings = listNew();
      const text =
        typeof result === "string" ? result : isLastStep ? `Accepted: ${action.title}` : "";
      if (isShown() && result && result !== text) setState({ result, warnings });
      else if (isShown() && warnings.length) setState({ result: <p>{text}</p>, warnings });
      else {
        if (text) toast(text);
        if (isShown()) closeDialog();
      }
    } catch (error) {
      const all = error instanceof ApiError ? error.consequences : [];
      // A harm that was accepted, and is refused again, cannot be accepted.
      const found = all.filter(({ Message }) => !isAmong(harms, Message));
      const text = nameFields(messageOf(error), action.fields ?? {});
      if (!isShown()) toast(`${action.title}: ${text}`, "bad");
      else setState({ error: found.length ? undefined : text, warnings: listNew() });
      setRefused([...refused, ...found]);
    }
    if (!isShown()) for (const warning of listNew()) toast(capitalize(warning), "warn");
    reportChange();
  }

  if (state.result) {
    return (
      <Dialog title={action.title} wide={action.wide}>
        <div class="dialog-body outcome">
          {state.result}
          <Warnings texts={state.warnings} />
        </div>
        <footer>
          <Button kind="primary" onClick={closeDialog}>
            Done
          </Button>
        </footer>
      </Dialog>
    );
  }
  const objections = [action.obstacle, ...harms.map(({ Message }) => Message)].filter(Boolean);
  const acceptFlag = action.obstacle ? "--force" : action.acceptFlag;
  const acceptance = objections.length ? ` ${acceptFlag ?? `--accept ${formatHarms(harms)}`}` : "";
  return (
    <Dialog title={action.title} wide={action.wide}>
      <form onSubmit={submit} aria-busy={planning.isPending}>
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
          <Warnings
            texts={[...foreseen.filter((text) => !isAmong(harms, text)), ...(state.warnings ?? [])]}
          />
          <div class="field">
            <span class="caption">On the command line</span>
            <Command text={action.command(values) + acceptance} />
          </div>
          {objections.length > 0 && <Failure key={harms.length} text={objections.join("\n")} />}
          {state.error && <Failure text={state.error} />}
          {!state.error && plan?.Refusal && (
            <Notice tone="warn">{capitalize(nameFields(plan.Refusal, action.fields ?? {}))}</Notice>
          )}
        </div>
        <footer>
          <Button onClick={closeDialog}>Cancel</Button>
          <Button
            submit
            kind={action.danger || objections.length ? "danger" : "primary"}
            busy={state.isBusy || planning.isUnread}
          >
            {typeof action.verb === "string" ? action.verb : action.verb(values)}
            {objections.length > 0 && " anyway"}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}

const isAmong = (harms: readonly Consequence[], text: string) =>
  harms.some(({ Message }) => Message.startsWith(text));

function Warnings({ texts = [] }: { texts?: readonly string[] }) {
  return texts.length ? <Notice tone="warn">{texts.map(capitalize).join("\n")}</Notice> : null;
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
