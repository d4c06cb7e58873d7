import { useId } from "preact/hooks";
import { encodeBytes } from "@/lib/base64";
import type { Option } from "./Filters";
import { reportFailure } from "./Toasts";

export interface FieldSpec {
  label: string;
  /** By default text, or a list if there are `options`. A checkbox has the value "on" or "", and a file its content in Base64. */
  kind?: "number" | "password" | "lines" | "checkbox" | "time" | "file";
  options?: readonly Option[];
  /** Values that a text field offers; others can be typed. */
  suggestions?: readonly string[];
  initial?: string;
  hint?: string;
  placeholder?: string;
  required?: boolean;
  autocomplete?: string;
}

interface Props extends FieldSpec {
  value: string;
  onChange: (value: string) => void;
}

export function Field(props: Props) {
  const id = useId();
  return (
    <div class={props.kind === "checkbox" ? "field checkbox" : "field"}>
      <label for={id}>{props.label}</label>
      <Control {...props} id={id} />
      {props.hint && <small id={`${id}-hint`}>{props.hint}</small>}
    </div>
  );
}

function Control(props: Props & { id: string }) {
  const { id, kind, value, onChange } = props;
  const shared = { id, required: props.required, "aria-describedby": props.hint && `${id}-hint` };
  const edit = (event: { currentTarget: { value: string } }) => onChange(event.currentTarget.value);
  if (kind === "checkbox") {
    const toggle = () => onChange(value ? "" : "on");
    return <input {...shared} type="checkbox" checked={Boolean(value)} onChange={toggle} />;
  }
  if (kind === "file") {
    const read = reportFailure(async (file?: File) => {
      onChange("");
      if (file) onChange(encodeBytes(new Uint8Array(await file.arrayBuffer())));
    });
    return (
      <input {...shared} type="file" onChange={(event) => read(event.currentTarget.files?.[0])} />
    );
  }
  if (props.options) {
    return (
      <select {...shared} value={value} onChange={edit}>
        {props.options.map(([option, label]) => (
          <option key={option} value={option}>
            {label}
          </option>
        ))}
      </select>
    );
  }
  const text = {
    ...shared,
    value,
    onInput: edit,
    placeholder: props.placeholder,
    autocomplete: props.autocomplete ?? "off",
    autocapitalize: "off" as const,
    spellcheck: false,
  };
  if (kind === "lines") return <textarea {...text} rows={4} />;
  if (kind === "number") return <input {...text} type="number" min={0} />;
  if (kind === "password") return <input {...text} type="password" />;
  if (kind === "time") return <input {...text} type="datetime-local" step={1} />;
  if (!props.suggestions) return <input {...text} type="text" />;
  return (
    <>
      <input {...text} type="text" list={`${id}-list`} />
      <datalist id={`${id}-list`}>
        {props.suggestions.map((suggestion) => (
          <option key={suggestion} value={suggestion} />
        ))}
      </datalist>
    </>
  );
}
