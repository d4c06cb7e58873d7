import { Download, Pause, Play, X } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { Button } from "@/components/Button";
import { Command } from "@/components/Code";
import { download } from "@/components/download";
import { SearchBox, Segments } from "@/components/Filters";
import { Notice } from "@/components/Notice";
import { reportFailure, toast } from "@/components/Toasts";
import { capitalize, plural, shortId } from "@/lib/format";
import { taskName, tasksById } from "@/live/store";
import { queryParam, setQueryParam } from "@/router/location";
import { LINES_MAX } from "./buffer";
import { readWhole, useLog } from "./follow";
import { LogView } from "./LogView";
import type { LogLine } from "./parse";
import { isNarrowed, type Selection, TAIL_LINES } from "./query";

function sourceOf(line: LogLine): string {
  const task = tasksById.value?.get(line.task);
  if (task) return taskName(task);
  return line.service ? `${line.service} ${line.task.slice(0, 6)}` : shortId(line.task);
}

const timeParam = (name: string) => (Date.parse(queryParam(name)) ? queryParam(name) : "");

/** A time in the address, edited in the browser's time zone. */
function TimeFilter({ label, param }: { label: string; param: string }) {
  const date = new Date(timeParam(param));
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60_000);
  return (
    <label class="time-filter muted">
      {label}
      <input
        type="datetime-local"
        step={1}
        value={timeParam(param) && local.toISOString().slice(0, 19)}
        onChange={({ currentTarget: { value } }) =>
          setQueryParam(param, Date.parse(value) ? new Date(value).toISOString() : "")
        }
      />
    </label>
  );
}

interface Props extends Pick<Selection, "isKept" | "node" | "task"> {
  path: string;
  name: string;
  command?: string;
}

export function Logs({ path, name, command, isKept, node, task }: Props) {
  const selection: Selection = {
    ...{ isKept, node, task: task ?? queryParam("task") },
    ...{ search: queryParam("q").trim(), stream: queryParam("stream") },
    ...{ since: timeParam("since"), until: timeParam("until") },
  };
  const log = useLog(path, selection);
  // While the user reads earlier lines, these stay as they are, and new ones are only collected.
  const [held, hold] = useState<readonly LogLine[] | undefined>(undefined);
  const [isSaving, setSaving] = useState(false);
  useEffect(() => hold(undefined), [JSON.stringify(selection)]);
  const lines = held ?? log.lines;
  const isCut = lines.length >= (isNarrowed(selection) ? LINES_MAX : TAIL_LINES);
  const none = isNarrowed(selection) ? "No line matches." : "No output yet.";
  const save = reportFailure(async () => {
    setSaving(true);
    const format = (line: LogLine) => `${line.time} ${sourceOf(line)} | ${line.text}\n`;
    const { file, warnings } = await readWhole(path, selection, format).finally(() =>
      setSaving(false),
    );
    for (const warning of warnings) toast(warning, "warn");
    download(`${name}.log`, file);
  });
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
          <Button icon={Download} label="Download" busy={isSaving} onClick={save} />
        </div>
        <div class="toolbar">
          <TimeFilter label="From" param="since" />
          <TimeFilter label="Until" param="until" />
          {!task && selection.task && (
            <Button small icon={X} onClick={() => setQueryParam("task", "")}>
              Only task {shortId(selection.task)}
            </Button>
          )}
          {isCut && (
            <small>These are the newest lines. Search and Download cover all that are kept.</small>
          )}
        </div>
        <LogView
          lines={lines}
          sourceOf={sourceOf}
          search={selection.search}
          isFollowing={!held}
          onScrollUp={() => hold(log.lines)}
          placeholder={log.isOpen === undefined ? "Loading…" : none}
        />
      </section>
      {command && <Command text={command} />}
    </>
  );
}
