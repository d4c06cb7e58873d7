// The compose editor. This module is downloaded on demand.
// In a shadow root CodeMirror uses constructed style sheets, which the content security policy allows.

import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, indentService, syntaxHighlighting } from "@codemirror/language";
import { type Diagnostic, lintGutter, setDiagnostics } from "@codemirror/lint";
import type { Text } from "@codemirror/state";
import {
  EditorView,
  highlightActiveLine,
  keymap,
  lineNumbers,
  placeholder,
} from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import type { Problem } from "@/api/wire";
import type { Findings } from "./check";
import { isInEditor } from "./draft";

const EXAMPLE = `# Paste or drop a compose file, such as:
services:
  web:
    image: nginx
    ports: ["8080:80"]`;

const look = EditorView.theme({
  "&": { height: "100%", fontSize: "13px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "20px", fontVariantLigatures: "none" },
  "&.cm-editor .cm-content": { padding: "12px 0", caretColor: "var(--text)" },
  "&.cm-editor .cm-gutters": { border: "0", background: "var(--surface)", color: "var(--muted)" },
  "&.cm-editor .cm-activeLine": { background: "none" },
  "&.cm-focused .cm-activeLine": { background: "#8881" },
  "&.cm-editor .cm-line": { paddingLeft: "14px" },
  ".cm-placeholder": { color: "var(--muted)" },
  "&.cm-editor .cm-tooltip": {
    border: "1px solid var(--border-strong)",
    background: "var(--surface)",
  },
});

const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "light-dark(#0a6e47, #58d6a0)" },
  { tag: [tags.labelName, tags.typeName], color: "light-dark(#8a5200, #f3bd5b)" },
  { tag: [tags.comment, tags.punctuation], color: "var(--muted)" },
]);

// The YAML grammar does not indent below a key that has no value yet.
const indentBelowKey = indentService.of((context, position) => {
  const above = context.lineAt(position, -1);
  const [, lead] = /^([ -]*)[^#]*:\s*$/.exec(above.text) ?? [];
  return lead === undefined || above.from === position ? undefined : lead.length + context.unit;
});

function diagnostics(text: Text, problems: Problem[], severity: "error" | "warning"): Diagnostic[] {
  return problems.filter(isInEditor).map(({ Line, Column, Message }) => {
    const line = text.line(Math.min(Line, text.lines));
    const offset = Column ? Column - 1 : Math.max(0, line.text.search(/\S/));
    return { from: Math.min(line.from + offset, line.to), to: line.to, severity, message: Message };
  });
}

interface Props {
  initial: string;
  /** Undefined while the text is being checked; the old marks then move with the text. */
  findings: Findings | undefined;
  /** Each new object moves the cursor. */
  cursor: { line: number } | undefined;
  onChange: (text: string) => void;
}

export function Editor({ initial, findings, cursor, onChange }: Props) {
  const host = useRef<HTMLDivElement>(null);
  const editor = useRef<EditorView | undefined>(undefined);
  useLayoutEffect(() => {
    editor.current = new EditorView({
      doc: initial,
      parent: host.current?.attachShadow({ mode: "open" }),
      extensions: [
        [lintGutter(), lineNumbers(), highlightActiveLine(), placeholder(EXAMPLE), look],
        [yaml(), indentBelowKey, syntaxHighlighting(colours), history()],
        keymap.of([...defaultKeymap, ...historyKeymap, indentWithTab]),
        EditorView.contentAttributes.of({ "aria-label": "Compose file", tabindex: "0" }),
        EditorView.updateListener.of(({ docChanged, state }) => {
          if (docChanged) onChange(state.doc.toString());
        }),
      ],
    });
    return () => editor.current?.destroy();
  }, []);
  useEffect(() => {
    const view = editor.current;
    if (!view || !findings) return;
    const errors = diagnostics(view.state.doc, findings.problems, "error");
    const warnings = diagnostics(view.state.doc, findings.warnings, "warning");
    view.dispatch(setDiagnostics(view.state, [...errors, ...warnings]));
  }, [findings]);
  useEffect(() => {
    const view = editor.current;
    if (!view || !cursor) return;
    const { to } = view.state.doc.line(Math.min(cursor.line, view.state.doc.lines));
    view.dispatch({ selection: { anchor: to }, scrollIntoView: true });
    view.focus();
  }, [cursor]);
  return <div ref={host} />;
}
