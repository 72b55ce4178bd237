// Fields for lists, tags and counts. Each part has an input of its own, so that no text is ever split.
// A dialog keeps the value of such a field as JSON.
import { Plus, X } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Field, InputProps } from "./action";

type Row = string[];

function Group({ f, children }: { f: Field; children: ComponentChildren }): JSX.Element {
  return (
    <fieldset class="field" aria-describedby={f.hint && `field-${f.name}-hint`}>
      <legend>{f.label}</legend>
      {children}
      {f.hint && <small id={`field-${f.name}-hint`}>{f.hint}</small>}
    </fieldset>
  );
}

/** invalid says why a row is refused, or returns "". */
function Rows({ f, values, set, columns, invalid }: InputProps & { columns: string[]; invalid: (row: Row, all: Row[]) => string }): JSX.Element {
  const blank = columns.map(() => "");
  const given: Row[] = JSON.parse(values[f.name]);
  const rows = given.length ? given : [blank];
  const box = useRef<HTMLDivElement>(null);
  const focus = useRef(-1); // the row that gets the keyboard after the next change
  useLayoutEffect(() => {
    box.current?.children[Math.min(focus.current, rows.length - 1)]?.querySelector("input")?.focus();
    focus.current = -1;
  });
  const change = (next: Row[], focusOn = -1): void => {
    focus.current = focusOn;
    set({ [f.name]: JSON.stringify(next) });
  };
  const edit = (row: number, column: number, text: string): void => change(rows.map((r, i) => r.map((old, j) => (i === row && j === column ? text : old))));
  return (
    <Group f={f}>
      <div class="entries" ref={box}>
        {rows.map((row, i) => (
          <div key={i}>
            {columns.map((column, j) => (
              <input
                key={column}
                aria-label={`${f.label}: ${column} ${i + 1}`}
                placeholder={columns.length > 1 ? column : undefined}
                autocomplete="off"
                spellcheck={false}
                required={!f.optional && !rows.some((r) => r[0])}
                value={row[j]}
                ref={(e) => e?.setCustomValidity(j === 0 ? invalid(row, rows) : "")}
                onInput={(e) => edit(i, j, e.currentTarget.value)}
              />
            ))}
            <button type="button" aria-label={`${f.label}: remove row ${i + 1}`} title="Remove this row" onClick={() => change(rows.filter((_, k) => k !== i), i)}>
              <X size={16} aria-hidden="true" />
            </button>
            {i === rows.length - 1 && (
              <button type="button" aria-label={`${f.label}: add a row`} title="Add a row" onClick={() => change([...rows, blank], rows.length)}>
                <Plus size={16} aria-hidden="true" />
              </button>
            )}
          </div>
        ))}
      </div>
    </Group>
  );
}

const oneWord = (text: string): string => (/[\s,]/.test(text) ? "Enter one value without spaces or commas, and add a row for each further one." : "");

/** A list of words, unless more.invalid allows other entries. */
export function listField(name: string, label: string, now: string[] = [], more: Partial<Field> = {}): Field {
  const invalid = ([text]: Row): string => (now.includes(text) ? "" : (more.invalid ?? oneWord)(text));
  return { name, label, optional: true, value: JSON.stringify(now.map((text) => [text])), input: (p) => <Rows {...p} columns={["entry"]} invalid={invalid} />, ...more };
}

export const listOf = (value: string): string[] => (JSON.parse(value) as Row[]).flat().filter(Boolean);

export function tagsField(name: string, label: string, now: [string, string][] = [], more: Partial<Field> = {}): Field {
  const invalid = ([tag, value]: Row, all: Row[]): string => {
    if (!tag) return value && "A tag needs a name.";
    if (all.filter((r) => r[0] === tag).length > 1) return "Another tag has this name.";
    return tag.includes("=") && !now.some((r) => r[0] === tag) ? "Enter only the name here, and the value in the next field." : "";
  };
  return { name, label, optional: true, value: JSON.stringify(now), input: (p) => <Rows {...p} columns={["name", "value"]} invalid={invalid} />, ...more };
}

export const tagsOf = (value: string): [string, string][] => (JSON.parse(value) as [string, string][]).filter(([name]) => name);

export const countsOf = (value: string): Record<string, number> => JSON.parse(value);

/** A number for each of some names. Those that are left empty are omitted. */
export function countsField(name: string, label: string, names: string[], now: Record<string, number> = {}, more: Partial<Field> = {}): Field {
  const input = ({ f, values, set }: InputProps): JSX.Element => {
    const counts = countsOf(values[name]);
    const edit = (of: string, text: string): void => set({ [name]: JSON.stringify({ ...counts, [of]: text ? Number(text) : undefined }) });
    return (
      <Group f={f}>
        <div class="counts">
          {names.map((of) => (
            <label key={of}>
              {of}
              <input type="number" min={1} aria-label={`${label}: ${of}`} required={!f.optional && !Object.keys(counts).length} value={counts[of] ?? ""} onInput={(e) => edit(of, e.currentTarget.value)} />
            </label>
          ))}
        </div>
      </Group>
    );
  };
  return { name, label, value: JSON.stringify(now), input, ...more };
}
