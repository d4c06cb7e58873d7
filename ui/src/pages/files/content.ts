// The content of a secret or config in a form, whose text areas know only the line end LF. Pure.

import type { FieldSpec } from "@/components/Field";
import { decodeText, encodeText } from "@/lib/base64";

export type ContentValues = Partial<Record<"content" | "file", string>>;

const withCrLf = (text: string) => text.replace(/\r?\n/g, "\r\n");

/** The text of some data, unless a text area would damage it. */
function readEditable(data: string): string | undefined {
  const text = decodeText(data);
  if (!text?.includes("\r")) return text;
  return withCrLf(text.replaceAll("\r", "")) === text ? text : undefined;
}

export function contentFields(data = "", hint?: string): Record<string, FieldSpec> {
  const initial = readEditable(data);
  if (initial === undefined) return { file: { label: "File", kind: "file", required: true } };
  return {
    content: { label: "Content", kind: "lines", initial, hint },
    file: { label: "File", kind: "file", hint: "Instead of the text above. It may be binary." },
  };
}

/** Returns the data to send. An edited text keeps the line ends of the `former` data. */
export function readContent({ content, file }: ContentValues, former = ""): string {
  if (file) return file;
  if (!content) throw new Error("Enter the content, or choose a file that is not empty.");
  return encodeText(readEditable(former)?.includes("\r") ? withCrLf(content) : content);
}
