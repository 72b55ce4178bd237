// A table that sorts, filters and selects in the browser. It draws one page of rows at a time, so
// that long lists stay fast.
import { ArrowDown, ArrowUp, ChevronLeft, ChevronRight, Search } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { Known } from "./api";
import { Age } from "./ui";

export interface Column<T> {
  title: string;
  /** Sorts the rows and, if it is text, is searched. A column without one holds buttons. */
  value?: (row: T) => string | number;
  cell?: (row: T) => ComponentChildren;
  /** number: aligned to the right; wide: wraps; minor: hidden on a phone. */
  style?: string;
}

/** A named filter, which a link can select with ?view=ID. */
export interface View<T> {
  id: string;
  title: string;
  has: (row: T) => boolean;
}

interface Props<T> {
  label: string;
  known: Known<T[]>;
  columns: Column<T>[];
  id: (row: T) => string;
  empty: ComponentChildren;
  views?: View<T>[];
  /** The buttons for the selected rows. */
  bulk?: (rows: T[]) => ComponentChildren;
  /** Keeps the rows in their own order until the user sorts them. Otherwise the first column sorts. */
  unsorted?: boolean;
  /** Omits the filter, for a list that is short or is filtered by the server. */
  plain?: boolean;
}

interface Order {
  title: string;
  descending: boolean;
}

const pageRows = 50;
const collator = new Intl.Collator("en", { numeric: true });

function sorted<T>(rows: T[], column: Column<T> | undefined, descending: boolean): T[] {
  const value = column?.value;
  if (!value) return rows;
  const keyed = rows.map((row) => ({ row, key: value(row) }));
  keyed.sort((a, b) => (typeof a.key === "number" ? a.key - (b.key as number) : collator.compare(a.key, b.key as string)) * (descending ? -1 : 1));
  return keyed.map((k) => k.row);
}

function matching<T>(rows: T[], columns: Column<T>[], text: string): T[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  if (!words.length) return rows;
  return rows.filter((row) => {
    const all = columns.map((c) => c.value?.(row)).filter((v) => typeof v === "string").join(" ").toLowerCase();
    return words.every((w) => all.includes(w));
  });
}

function Heading<T>({ column, order, sort }: { column: Column<T>; order?: Order; sort: (o: Order) => void }): JSX.Element {
  if (!column.value)
    return (
      <th scope="col" class={column.style}>
        <span class={column.title ? "" : "unseen"}>{column.title || "Actions"}</span>
      </th>
    );
  const active = order?.title === column.title;
  const Arrow = active && order.descending ? ArrowDown : ArrowUp;
  return (
    <th scope="col" class={column.style} aria-sort={active ? (order.descending ? "descending" : "ascending") : undefined}>
      <button type="button" class="sort" onClick={() => sort({ title: column.title, descending: active && !order.descending })}>
        {column.title} <Arrow size={14} aria-hidden="true" />
      </button>
    </th>
  );
}

function Pages({ page, rows, go }: { page: number; rows: number; go: (page: number) => void }): JSX.Element {
  const last = Math.min(rows, (page + 1) * pageRows);
  return (
    <div class="pages">
      <small role="status">
        {(page * pageRows + 1).toLocaleString("en")} to {last.toLocaleString("en")} of {rows.toLocaleString("en")}
      </small>
      <button type="button" class="small" aria-label="Previous page" disabled={page === 0} onClick={() => go(page - 1)}>
        <ChevronLeft size={16} aria-hidden="true" />
      </button>
      <button type="button" class="small" aria-label="Next page" disabled={last === rows} onClick={() => go(page + 1)}>
        <ChevronRight size={16} aria-hidden="true" />
      </button>
    </div>
  );
}

export function DataTable<T>(p: Props<T>): JSX.Element {
  const [text, setText] = useState("");
  const [view, setView] = useState(() => new URLSearchParams(location.search).get("view") ?? "");
  const [order, setOrder] = useState<Order | undefined>(p.unsorted ? undefined : { title: p.columns[0].title, descending: false });
  const [wanted, setPage] = useState(0);
  const [chosen, setChosen] = useState<ReadonlySet<string>>(new Set());
  const all = p.known.data;
  const ordered = useMemo(() => sorted(all ?? [], p.columns.find((c) => c.title === order?.title), !!order?.descending), [all, order, p.columns]);
  const rows = useMemo(() => matching(ordered.filter(p.views?.find((v) => v.id === view)?.has ?? (() => true)), p.columns, text), [ordered, view, text]);
  if (!all) return <Age of={p.known} />;
  if (!all.length) return <>{p.known.error ? <Age of={p.known} /> : p.empty}</>;

  const page = Math.min(wanted, Math.max(0, Math.ceil(rows.length / pageRows) - 1));
  const selected = chosen.size ? rows.filter((r) => chosen.has(p.id(r))) : []; // never a row that the filter hides
  const toggle = (id: string): void => setChosen(new Set(chosen.has(id) ? [...chosen].filter((c) => c !== id) : [...chosen, id]));
  const everything = rows.length > 0 && selected.length === rows.length;
  return (
    <>
      {!p.plain && (
        <div class="toolbar">
          <label class="filter">
            <Search size={16} aria-hidden="true" />
            <input type="search" aria-label={`Filter ${p.label}`} placeholder="Filter…" value={text} onInput={(e) => [setText(e.currentTarget.value), setPage(0)]} />
          </label>
          {p.views?.map((v) => (
            <button type="button" key={v.id} class="chip" aria-pressed={view === v.id} onClick={() => [setView(view === v.id ? "" : v.id), setPage(0)]}>
              {v.title} <b>{all.filter(v.has).length.toLocaleString("en")}</b>
            </button>
          ))}
          <Age of={p.known} />
        </div>
      )}
      {p.bulk && (
        <div class="bulk" role="group" aria-label="Actions for the selected rows" data-empty={selected.length === 0}>
          <b>{selected.length.toLocaleString("en")} selected</b>
          {p.bulk(selected)}
          <button type="button" onClick={() => setChosen(new Set())}>
            Clear
          </button>
        </div>
      )}
      <div class="scroll" tabIndex={0} role="region" aria-label={`${p.label}, scrollable`}>
        <table aria-label={p.label}>
          <thead>
            <tr>
              {p.bulk && (
                <td class="select">
                  <input type="checkbox" aria-label={`Select all ${rows.length} rows`} checked={everything} indeterminate={!everything && selected.length > 0} onChange={() => setChosen(new Set(everything ? [] : rows.map(p.id)))} />
                </td>
              )}
              {p.columns.map((c) => (
                <Heading key={c.title} column={c} order={order} sort={(o) => [setOrder(o), setPage(0)]} />
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(page * pageRows, (page + 1) * pageRows).map((row) => (
              <tr key={p.id(row)} class={chosen.has(p.id(row)) ? "chosen" : undefined}>
                {p.bulk && (
                  <td class="select">
                    <input type="checkbox" aria-label={`Select ${p.columns[0].value?.(row)}`} checked={chosen.has(p.id(row))} onChange={() => toggle(p.id(row))} />
                  </td>
                )}
                {p.columns.map((c) => (
                  <td key={c.title} class={c.value ? c.style : `buttons ${c.style ?? ""}`}>
                    {c.cell ? c.cell(row) : (c.value?.(row) ?? "") === "" ? "–" : c.value?.(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length === 0 && <p class="quiet">Nothing matches the filter.</p>}
      {rows.length > pageRows && <Pages page={page} rows={rows.length} go={setPage} />}
    </>
  );
}

/** Known data that is a part of another answer. */
export function partOf<A, T>(known: Known<A>, part: (all: A) => T[]): Known<T[]> {
  return { ...known, data: known.data && part(known.data) };
}
