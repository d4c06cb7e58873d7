// Controls whose values are query parameters of the page's address.

import { Search } from "lucide-preact";
import { queryParam, setQueryParam } from "@/router/location";

export type Option = readonly [value: string, label: string];

export function SearchBox({ label, param = "q" }: { label: string; param?: string }) {
  return (
    <label class="search">
      <Search />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={queryParam(param)}
        onInput={(event) => setQueryParam(param, event.currentTarget.value)}
      />
    </label>
  );
}

interface Props {
  label: string;
  param: string;
  /** The option with the empty value is the default. */
  options: readonly Option[];
}

export function SelectFilter({ label, param, options }: Props) {
  return (
    <select
      aria-label={label}
      value={queryParam(param)}
      onChange={(event) => setQueryParam(param, event.currentTarget.value)}
    >
      {options.map(([value, text]) => (
        <option key={value} value={value}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function Segments({ label, param, options }: Props) {
  return (
    <fieldset class="segments" aria-label={label}>
      {options.map(([value, text]) => (
        <button
          key={value}
          type="button"
          aria-pressed={queryParam(param) === value}
          onClick={() => setQueryParam(param, value)}
        >
          {text}
        </button>
      ))}
    </fieldset>
  );
}
