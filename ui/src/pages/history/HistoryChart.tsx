import { sortBy } from "@/lib/lists";
import { axisTop } from "../usage/samples";
import { type Mark, placePoint, placeTime, type Series, type Step, splitAtGaps } from "./layout";

/** How near to a mark the pointer has to be, in percent of the width. */
const REACH = 1.5;

export interface ChartSpec<P> {
  title: string;
  note: string;
  format: (value: number) => string;
  /** The top of the axis; without one, `least` is doubled until the values fit. */
  top?: number;
  least: number;
  /** The second line is dashed. */
  lines: readonly { label?: string; value: (point: P) => number }[];
}

interface Props<P extends Step> extends ChartSpec<P> {
  history: Series<P>;
  marks: readonly Mark[];
  /** Where the pointer is on any of the page's charts, in percent of the width. */
  pointer: number | undefined;
  onPointer: (pointer: number | undefined) => void;
}

export function formatMoment(time: number, hasDate = true): string {
  const date = hasDate ? ({ month: "short", day: "numeric" } as const) : {};
  const clock = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" } as const;
  return new Date(time * 1000).toLocaleString(undefined, { ...date, ...clock });
}

export function HistoryChart<P extends Step>(props: Props<P>) {
  const { title, format, lines, history, marks, pointer, onPointer } = props;
  const { Points, Since, Until, StepSeconds } = history;
  const values = lines.flatMap(({ value }) => Points.map(value));
  const top = props.top || axisTop(values, props.least);
  const x = (point: P) => placePoint(history, point).toFixed(2);
  const y = (value: number) => (100 - Math.min(100, (100 * value) / top)).toFixed(2);
  const reach = Math.max(REACH, (100 * StepSeconds) / (Until - Since));
  const distance = (point: P) => Math.abs(placePoint(history, point) - (pointer ?? 0));
  const near = pointer === undefined ? [] : Points.filter((point) => distance(point) <= reach);
  const shown = pointer === undefined ? Points.at(-1) : sortBy(near, distance)[0];
  const pointed = marks.find(
    ({ time, end }) =>
      pointer !== undefined &&
      pointer > placeTime(history, time) - REACH &&
      pointer < placeTime(history, end) + REACH,
  );
  const moment = pointer !== undefined && shown && formatMoment(shown.Time);
  const hasDates = Until - Since >= 86_400;
  return (
    <figure class="card chart history-chart busy">
      <figcaption>
        <strong>{title}</strong>
        <small class="truncate">
          {pointed ? `${pointed.kind}: ${pointed.text}` : moment || props.note}
        </small>
        <span class="chart-value">
          {lines.map(({ label, value }, i) => (
            <span key={label} class={i ? "outdated" : "busy"}>
              {label && <small class={i ? "chart-key second" : "chart-key"}>{label}</small>}
              {shown ? format(value(shown)) : "–"}
            </span>
          ))}
        </span>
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
        aria-label={`${title}: at most ${format(Math.max(0, ...values))} since ${formatMoment(Since)}`}
        onPointerLeave={() => onPointer(undefined)}
        onPointerMove={(event) => {
          const { left, width } = event.currentTarget.getBoundingClientRect();
          onPointer((100 * (event.clientX - left)) / width);
        }}
      >
        <path class="chart-grid" d="M0 0H100M0 50H100M0 100H100" />
        {marks.map(({ kind, tone, time, end, text }) => {
          const [from, to] = [placeTime(history, time), placeTime(history, end)];
          return kind === "Alert" ? (
            <g key={`${time} ${text}`} class={`chart-alert ${tone}`}>
              <polygon points={`${from},0 ${to},0 ${to},100 ${from},100`} />
              <path d={`M${from} 100V0H${to}`} />
            </g>
          ) : (
            <path
              key={`${time} ${text}`}
              class={kind === "Crash" ? "chart-crash" : "chart-deployment"}
              d={`M${from} -4V100`}
            />
          );
        })}
        {lines.map(({ label, value }, i) => (
          <g key={label} class={i ? "outdated second" : "busy"}>
            {splitAtGaps(history).map((run) => {
              const line = run.map((point) => `${x(point)},${y(value(point))}`).join(" ");
              const [first, last] = [run[0] as P, run.at(-1) as P];
              return (
                <g key={first.Time}>
                  {!i && <polygon points={`${x(first)},100 ${line} ${x(last)},100`} />}
                  <polyline points={`${line} ${x(last)},${y(value(last))}`} />
                </g>
              );
            })}
            {shown && <path class="chart-dot" d={`M${x(shown)} ${y(value(shown))}h0`} />}
          </g>
        ))}
      </svg>
      <div class="chart-x">
        {[Since, (Since + Until) / 2, Until].map((time) => (
          <span key={time}>{formatMoment(time, hasDates)}</span>
        ))}
      </div>
    </figure>
  );
}
