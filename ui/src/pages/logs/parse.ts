// Reads the API's log streams, which were requested with `timestamps` and `details`. Pure.

const HEADER_BYTES = 8;
const LINE_CHARACTERS_MAX = 16_384;
const PREFIX = /^(\d{4}-\S+Z) (\S*) /;
const TASK_DETAIL = /com\.docker\.swarm\.task\.id=(\w+)/;
const NAME_DETAIL = /com\.docker\.swarm\.service\.name=([\w.-]+)/;
// Control sequences (colours), control strings (links, titles), other escapes, control characters.
// Source: ECMA-48, sections 5.4 and 5.6.
const ESCAPES =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: these are what it removes
  /\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]PX^_][^\x07\x1b]*\x07?|\x1b[ -/]*[0-~]|[\x00-\x08\x0a-\x1f]/g;

export interface LogLine {
  /** RFC 3339 with nine decimals, so that text order is time order. Empty for the server's errors. */
  time: string;
  task: string;
  /** The name of its service, if the line is from a search. */
  service?: string;
  text: string;
  isError: boolean;
}

export function stripEscapes(text: string): string {
  return text.replace(ESCAPES, "");
}

function lineOf(record: string, isError: boolean): LogLine {
  const [prefix = "", time = "", details = ""] = PREFIX.exec(record) ?? [];
  const text = record.slice(prefix.length, prefix.length + LINE_CHARACTERS_MAX);
  const service = NAME_DETAIL.exec(details)?.[1];
  return {
    ...(service && { service }),
    time,
    task: TASK_DETAIL.exec(details)?.[1] ?? "",
    text: stripEscapes(text),
    isError,
  };
}

/** Returns a function that takes the next bytes of a stream, and returns the completed lines. */
export function logParser(isFramed: boolean): (chunk: Uint8Array) => LogLine[] {
  const decoder = new TextDecoder();
  let rest = new Uint8Array();
  return (chunk) => {
    const data = new Uint8Array(rest.length + chunk.length);
    data.set(rest);
    data.set(chunk, rest.length);
    const lines: LogLine[] = [];
    let at = 0;
    while (at < data.length) {
      const end = isFramed ? frameEnd(data, at) : lineEnd(data, at);
      if (end > data.length) break;
      const record = decoder.decode(data.subarray(isFramed ? at + HEADER_BYTES : at, end));
      lines.push(lineOf(record, isFramed && data[at] !== 1));
      at = end;
    }
    rest = data.slice(at);
    return lines;
  };
}

function frameEnd(data: Uint8Array, at: number): number {
  if (at + HEADER_BYTES > data.length) return Number.POSITIVE_INFINITY;
  return at + HEADER_BYTES + new DataView(data.buffer).getUint32(at + 4);
}

function lineEnd(data: Uint8Array, at: number): number {
  const newline = data.indexOf(10, at);
  const longest = at + 4 * LINE_CHARACTERS_MAX;
  return newline < 0 ? longest : Math.min(newline + 1, longest);
}
