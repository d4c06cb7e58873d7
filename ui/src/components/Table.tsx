// A searchable, sortable table. Of a long one, only the rows near the viewport are in the document.

import { ArrowDown, ArrowUp, SearchX } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { grouped } from "@/lib/format";
import { matcher, sortBy, visibleRange } from "@/lib/lists";
import { queryParam, setQueryParam } from "@/router/location";
import { Empty } from "./Empty";
import { SearchBox } from "./Filters";

const ROW_PX = 44; // As in table.css.
const PLAIN_ROWS_MAX = 100;

export interface Column<T> {
  /** The column titled "Actions" has no visible heading and is aligned to the right. */
  title: string;
  /** What is searched and sorted, and shown if there is no `cell`. */
  value?: (row: T) => string | number;
  cell?: (row: T) => ComponentChildren;
  width?: string;
  /** Hidden at a phone's width. */
  optional?: boolean;
  /** Long text wraps, unless the table is so long that all rows must have one height. */
  wrap?: boolean;
}

interface Props<T> {
  /** What the rows are, in the plural and in lower case. */
  noun: string;
  rows: readonly T[];
  columns: readonly (Column<T> | false)[];
  rowKey: (row: T) => string;
  empty: ComponentChildren;
  /** Further filters, next to the search box. */
  toolbar?: ComponentChildren;
  /** A heading instead of the search box. */
  title?: string;
  /** Prefix of the query parameters `q` and `sort`, if a page has several tables. */
  prefix?: string;
}

export function Table<T>(props: Props<T>) {
  const { noun, title, prefix = "" } = props;
  const columns = props.columns.filter((column) => column !== false);
  const search = title ? "" : queryParam(`${prefix}q`);
  const sort = queryParam(`${prefix}sort`);
  const rows = arrange(props.rows, columns, search, sort);
  return (
    <section class="card">
      <div class={title ? "card-header" : "toolbar"}>
        {title ? <h2>{title}</h2> : <SearchBox label={`Search ${noun}`} param={`${prefix}q`} />}
        {props.toolbar}
        {!title && (
          <span class="count muted">
            {search && `${grouped(rows.length)} of `}
            {grouped(props.rows.length)}
            {!search && " total"}
          </span>
        )}
      </div>
      {rows.length > 0 && (
        <table aria-label={noun} aria-rowcount={rows.length + 1}>
          <thead>
            <tr>
              {columns.map((column) => (
                <Heading key={column.title} column={column} param={`${prefix}sort`} />
              ))}
            </tr>
          </thead>
          <Body rows={rows} columns={columns} rowKey={props.rowKey} />
        </table>
      )}
      {!props.rows.length && props.empty}
      {props.rows.length > 0 && !rows.length && (
        <Empty icon={SearchX} title={`No ${noun} match “${search}”`} />
      )}
    </section>
  );
}

function arrange<T>(rows: readonly T[], columns: Column<T>[], search: string, sort: string) {
  const matches = matcher(search);
  const found = search
    ? rows.filter((row) => matches(columns.map((column) => column.value?.(row) ?? "").join(" ")))
    : rows;
  const key = columns.find((column) => column.title === sort.replace(/^-/, ""))?.value;
  if (!key) return found;
  return sort.startsWith("-") ? sortBy(found, key).reverse() : sortBy(found, key);
}

function classOf<T>({ optional, wrap, title }: Column<T>): string {
  return [optional && "optional", wrap && "wrap", title === "Actions" && "actions"]
    .filter(Boolean)
    .join(" ");
}

function Heading<T>({ column, param }: { column: Column<T>; param: string }) {
  const { title } = column;
  const isUp = queryParam(param) === title;
  const isDown = queryParam(param) === `-${title}`;
  const next = isUp ? `-${title}` : isDown ? "" : title;
  return (
    <th
      scope="col"
      class={classOf(column)}
      style={{ width: column.width }}
      aria-sort={isUp ? "ascending" : isDown ? "descending" : undefined}
    >
      {column.value ? (
        <button type="button" onClick={() => setQueryParam(param, next)}>
          {title}
          {isUp && <ArrowUp />}
          {isDown && <ArrowDown />}
        </button>
      ) : (
        <span class={title === "Actions" ? "visually-hidden" : undefined}>{title}</span>
      )}
    </th>
  );
}

function Body<T>(props: { rows: readonly T[]; columns: Column<T>[]; rowKey: (row: T) => string }) {
  const { rows, columns, rowKey } = props;
  const isLong = rows.length > PLAIN_ROWS_MAX;
  const body = useRef<HTMLTableSectionElement>(null);
  const [scrolledRows, setScrolledRows] = useState(0);
  useLayoutEffect(() => {
    if (!isLong) return undefined;
    const measure = () =>
      setScrolledRows(Math.round(-(body.current?.getBoundingClientRect().top ?? 0) / ROW_PX));
    measure();
    addEventListener("scroll", measure, { passive: true });
    return () => removeEventListener("scroll", measure);
  }, [isLong]);
  const [first, end] = isLong
    ? visibleRange(rows.length, ROW_PX, scrolledRows * ROW_PX, innerHeight)
    : [0, rows.length];
  return (
    <tbody ref={body} class={isLong ? "long" : undefined}>
      {first > 0 && <tr class="spacer" style={{ height: `${first * ROW_PX}px` }} />}
      {rows.slice(first, end).map((row, i) => (
        <tr key={rowKey(row)} aria-rowindex={first + i + 2}>
          {columns.map((column) => {
            const value = column.value?.(row);
            return (
              <td
                key={column.title}
                class={classOf(column)}
                title={typeof value === "string" ? value : undefined}
              >
                {column.cell ? column.cell(row) : value}
              </td>
            );
          })}
        </tr>
      ))}
      {end < rows.length && (
        <tr class="spacer" style={{ height: `${(rows.length - end) * ROW_PX}px` }} />
      )}
    </tbody>
  );
}
