import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { visibleRange } from "@/lib/lists";
import type { LogLine } from "./parse";
import { escapePattern } from "./query";

const LINE_PX = 20; // As in console.css.
const SOURCE_COLOURS = 6;

interface Props {
  lines: readonly LogLine[];
  sourceOf: (line: LogLine) => string;
  search: string;
  isFollowing: boolean;
  onScrollUp: () => void;
  placeholder: string;
}

function formatTime(time: string, hasDate: boolean): string {
  const date = new Date(time);
  const day = hasDate ? `${date.toDateString().slice(4, 10)} ` : "";
  return day + date.toTimeString().slice(0, 8);
}

function colourOf(source: string): number {
  return [...source].reduce((total, letter) => total + letter.charCodeAt(0), 0) % SOURCE_COLOURS;
}

function highlighted(text: string, search: string) {
  if (!search) return text;
  return text
    .split(new RegExp(`(${escapePattern(search)})`, "i"))
    .map((part, i) => (i % 2 ? <mark key={i}>{part}</mark> : part));
}

/** Shows only the lines near the viewport, so the document's size does not depend on the log's. */
export function LogView({ lines, sourceOf, search, isFollowing, onScrollUp, placeholder }: Props) {
  const view = useRef<HTMLDivElement>(null);
  const [scrolledPx, setScrolledPx] = useState(0);
  const pinnedPx = useRef(0);
  useLayoutEffect(() => {
    if (!isFollowing || !view.current) return;
    view.current.scrollTop = view.current.scrollHeight;
    pinnedPx.current = view.current.scrollTop;
  });
  const heightPx = view.current?.clientHeight ?? innerHeight;
  const topPx = isFollowing ? lines.length * LINE_PX - heightPx : scrolledPx;
  const [first, end] = visibleRange(lines.length, LINE_PX, topPx, heightPx, 100);
  const shown = lines.slice(first, end).map((line) => ({ line, source: sourceOf(line) }));
  const hasDates = new Date(lines[0]?.time ?? 0).toDateString() !== new Date().toDateString();
  const sourceWidth = `${Math.max(0, ...shown.map(({ source }) => source.length))}ch`;
  return (
    <div
      ref={view}
      class="console log"
      role="log"
      aria-label="Log lines"
      aria-live="off"
      // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard has to scroll it
      tabIndex={0}
      onScroll={({ currentTarget: { scrollTop, scrollHeight, clientHeight } }) => {
        const isAtEnd = scrollHeight - scrollTop - clientHeight < 2;
        setScrolledPx(scrollTop);
        if (isFollowing && !isAtEnd && scrollTop < pinnedPx.current) onScrollUp();
      }}
    >
      {!lines.length && <div class="log-line log-time">{placeholder}</div>}
      <div style={{ height: `${lines.length * LINE_PX}px`, paddingTop: `${first * LINE_PX}px` }}>
        {shown.map(({ line, source }, i) => (
          <div key={first + i} class={line.isError ? "log-line stderr" : "log-line"}>
            <time class="log-time" title={line.time}>
              {formatTime(line.time, hasDates)}{" "}
            </time>
            {source && (
              <span class={`log-source source-${colourOf(source)}`} style={{ width: sourceWidth }}>
                {source}{" "}
              </span>
            )}
            {highlighted(line.text, search)}
          </div>
        ))}
      </div>
    </div>
  );
}
