// The one modal dialog. The browser keeps the focus in it, and closes it on Escape.

import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import type { ComponentChildren, VNode } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";
import { Button } from "./Button";

const current = signal<VNode | undefined>(undefined);

/** Shows a component that renders a `Dialog`, in place of any other. */
export function openDialog(dialog: VNode): void {
  current.value = dialog;
}

export function closeDialog(): void {
  current.value = undefined;
}

export function DialogHost() {
  return current.value ?? null;
}

export function Dialog(props: { title: string; wide?: boolean; children: ComponentChildren }) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const dialog = element.current;
    const opener = document.activeElement;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>("input, select, textarea, footer button")?.focus();
    return () => {
      dialog?.close();
      if (opener instanceof HTMLElement) opener.focus();
    };
  }, []);
  return (
    <dialog
      ref={element}
      class={props.wide ? "wide" : undefined}
      aria-labelledby={id}
      onCancel={closeDialog}
    >
      <header>
        <h2 id={id}>{props.title}</h2>
        <Button kind="quiet" small icon={X} label="Close" onClick={closeDialog} />
      </header>
      {props.children}
    </dialog>
  );
}
