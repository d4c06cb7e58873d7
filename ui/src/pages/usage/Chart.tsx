import { useState } from "preact/hooks";
import { sortBy } from "@/lib/lists";
import { axisTop } from "./samples";

const SPAN_MS_MIN = 10_000;

interface Props {
  title: string;
  note: string;
  /** A class that sets the colours of a tone. */
  tone: string;
  /** The smallest top of the axis. */
  least: number;
  format: (value: number) => string;
  points: readonly (readonly [timeMs: number, value: number])[];
}

export function Chart({ title, note, tone, least, format, points }: Props) {
  const [pointer, setPointer] = useState<number | undefined>(undefined);
  const endMs = points.at(-1)?.[0] ?? 0;
  const spanMs = Math.max(SPAN_MS_MIN, endMs - (points[0]?.[0] ?? 0));
  const values = points.map(([, value]) => value);
  const top = axisTop(values, least);
  const placed = points.map(([timeMs, value]) => ({
    x: 100 - (100 * (endMs - timeMs)) / spanMs,
    y: 100 - (100 * value) / top,
    timeMs,
    value,
  }));
  const line = placed.map(({ x, y }) => `${x.toFixed(2)},${y.toFixed(2)}`).join(" ");
  const pointed =
    pointer === undefined ? undefined : sortBy(placed, ({ x }) => Math.abs(x - pointer))[0];
  const shown = pointed ?? placed.at(-1);
  const seconds = Math.round(spanMs / 1000);
  return (
    <figure class={`card chart ${tone}`}>
      <figcaption>
        <strong>{title}</strong>
        <small>{pointed ? new Date(pointed.timeMs).toLocaleTimeString() : note}</small>
        <span class="chart-value">{shown ? format(shown.value) : "–"}</span>
      </figcaption>
      <div class="chart-y">
        {[1, 0.5, 0].map((share) => (
          <span key={share}>{format(top * share)}</span>
        ))}
      </div>
      <svg
        viewBox="0 0 100 100"
        preserveAspectRatio="none"
        role="img"
        aria-label={`${title}: at most ${format(Math.max(0, ...values))} in ${seconds} seconds`}
        onPointerLeave={() => setPointer(undefined)}
        onPointerMove={(event) => {
          const { left, width } = event.currentTarget.getBoundingClientRect();
          setPointer((100 * (event.clientX - left)) / width);
        }}
      >
        <path class="chart-grid" d="M0 0H100M0 50H100M0 100H100" />
        {placed[0] && <polygon points={`${placed[0].x},100 ${line} 100,100`} />}
        <polyline points={line} />
        {shown && <path class="chart-dot" d={`M${shown.x} ${shown.y}h0`} />}
      </svg>
      <div class="chart-x">
        <span>{seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`} ago</span>
        <span>now</span>
      </div>
    </figure>
  );
}
