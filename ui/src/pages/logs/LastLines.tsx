import { useEffect, useState } from "preact/hooks";
import { request } from "@/api/client";
import { messageOf } from "@/lib/format";
import { path } from "@/router/match";
import { logParser } from "./parse";

const LINES = 10;
const CHARACTERS_MAX = 400;

async function readTail(task: string, signal: AbortSignal): Promise<string> {
  const query = { stdout: true, stderr: true, timestamps: true, details: true, tail: LINES };
  const response = await request("GET", path`/tasks/${task}/logs`, { query, signal });
  const parse = logParser(!response.headers.get("Content-Type")?.includes("raw-stream"));
  const lines = parse(new Uint8Array(await response.arrayBuffer()));
  return lines.map((line) => line.text.slice(0, CHARACTERS_MAX)).join("\n");
}

/** The end of the output of a task that has ended. The last task's stays until the next is read. */
export function LastLines({ task, allHref }: { task: string; allHref: string }) {
  const [tail, setTail] = useState<{ text?: string; error?: string }>();
  useEffect(() => {
    const stop = new AbortController();
    readTail(task, stop.signal).then(
      (text) => setTail({ text }),
      (error) => stop.signal.aborted || setTail({ error: messageOf(error) }),
    );
    return () => stop.abort();
  }, [task]);
  if (!tail) return null;
  if (tail.error) return <p>Its log cannot be read: {tail.error}</p>;
  if (!tail.text) return <p>It wrote no output.</p>;
  return (
    <>
      <pre class="last-lines">{tail.text}</pre>
      <a href={allHref}>All logs</a>
    </>
  );
}
