import { useEffect, useState } from "preact/hooks";
import { isAbsence, request } from "@/api/client";
import { messageOf } from "@/lib/format";
import { href, path } from "@/router/match";
import { logParser } from "./parse";
import { FLAGS } from "./query";

const LINES = 10;
const CHARACTERS_MAX = 400;

interface Props {
  service: string;
  /** It may have been removed. Without one, the lines are those of all tasks. */
  task?: string;
}

async function readTail({ service, task }: Props, signal: AbortSignal): Promise<string> {
  const query = { ...FLAGS, removed: true, task, tail: LINES };
  const response = await request("GET", path`/services/${service}/logs`, { query, signal });
  const parse = logParser(!response.headers.get("Content-Type")?.includes("raw-stream"));
  const lines = parse(new Uint8Array(await response.arrayBuffer()));
  return lines.map((line) => line.text.slice(0, CHARACTERS_MAX)).join("\n");
}

/** The end of a log. The last task's stays until the next is read. */
export function LastLines({ service, task }: Props) {
  const [tail, setTail] = useState<{ text?: string; error?: string }>();
  useEffect(() => {
    const stop = new AbortController();
    readTail({ service, task }, stop.signal).then(
      (text) => setTail({ text }),
      (error) =>
        stop.signal.aborted || setTail(isAbsence(error) ? {} : { error: messageOf(error) }),
    );
    return () => stop.abort();
  }, [service, task]);
  if (!tail) return null;
  if (tail.error) return <p>Its log cannot be read: {tail.error}</p>;
  if (!tail.text)
    return <p>{tail.text === undefined ? "No log of it is kept." : "It wrote no output."}</p>;
  return (
    <>
      <pre class="last-lines">{tail.text}</pre>
      <a href={href`/services/${service}/logs` + (task ? path`?task=${task}` : "")}>All logs</a>
    </>
  );
}
