import { Download, Pause, Play } from "lucide-preact";
import { useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { Command } from "@/components/Code";
import { SearchBox, Segments } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { capitalize, plural, shortId } from "@/lib/format";
import { matcher } from "@/lib/lists";
import { taskName, tasksById } from "@/live/store";
import { queryParam } from "@/router/location";
import { useLog } from "./follow";
import { LogView } from "./LogView";
import type { LogLine } from "./parse";

function sourceOf(line: LogLine): string {
  const task = tasksById.value?.get(line.task);
  return task ? taskName(task) : shortId(line.task);
}

function save(name: string, lines: readonly LogLine[]): void {
  const link = document.createElement("a");
  const texts = lines.map((line) => `${line.time} ${sourceOf(line)} | ${line.text}\n`);
  link.href = URL.createObjectURL(new Blob(texts, { type: "text/plain" }));
  link.download = `${name}.log`;
  link.click();
  URL.revokeObjectURL(link.href);
}

export function Logs(props: { path: string; node?: string; name: string; command?: string }) {
  const log = useLog(props.path, props.node);
  // While the user reads earlier lines, these stay as they are, and new ones are only collected.
  const [held, hold] = useState<readonly LogLine[] | undefined>(undefined);
  const search = queryParam("q");
  const stream = queryParam("stream");
  const matches = matcher(search);
  const lines = (held ?? log.lines).filter(
    (line) =>
      (!stream || line.isError === (stream === "stderr")) &&
      (!search || matches(`${sourceOf(line)} ${line.text}`)),
  );
  return (
    <>
      {log.error && <Notice tone="warn">{capitalize(log.error)}</Notice>}
      <section class="card">
        <div class="toolbar">
          <SearchBox label="Search logs" />
          <Segments
            label="Stream"
            param="stream"
            options={[
              ["", "All"],
              ["stdout", "stdout"],
              ["stderr", "stderr"],
            ]}
          />
          <span class="count muted">{plural(lines.length, "line")}</span>
          <Button icon={held ? Play : Pause} onClick={() => hold(held ? undefined : log.lines)}>
            {held ? "Follow" : "Pause"}
          </Button>
          <Button icon={Download} label="Download" onClick={() => save(props.name, lines)} />
        </div>
        <LogView
          lines={lines}
          sourceOf={sourceOf}
          search={search}
          isFollowing={!held}
          onScrollUp={() => hold(log.lines)}
          placeholder={log.lines.length ? "No line matches." : "No output yet."}
        />
      </section>
      {props.command && <Command text={props.command} />}
    </>
  );
}
