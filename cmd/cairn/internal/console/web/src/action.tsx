// Something to be done: a button, a dialog with what it needs, and the command that does the
// same.
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { act, commandFor } from "./api";
import { Command, Sentence, Trouble } from "./ui";
import { Who } from "./who";

export type Values = Record<string, string>;

export interface Field {
  name: string;
  label: string;
  kind?: "text" | "size" | "number" | "check" | "choice" | "lines";
  value?: string;
  choices?: [string, string][];
  hint?: string;
  optional?: boolean;
  leastBytes?: number; // of a size
  invalid?: (value: string) => string; // why a value is refused, or ""
  when?: (v: Values) => boolean; // the field is shown only while this holds
}

export interface ActionOf {
  may: string; // the operation's name
  button: string;
  title: string;
  text?: string;
  fields?: Field[];
  confirm?: string; // a name that has to be typed
  danger?: boolean;
  method?: string;
  path: (v: Values) => string;
  body?: (v: Values) => Record<string, unknown>;
  done?: (out: unknown, v: Values) => void; // not of what goes on as a task
  disabled?: string; // why it cannot be done now
}

const sizeUnits = ["MiB", "GiB", "TiB"];

/** Sizes are typed as a number and a unit: 10 and GiB are "10 GiB". They are whole MiB. */
export function sizeOf(text: string): number {
  const [n, unit] = text.split(" ");
  return Math.ceil(Number(n) * 1024 ** sizeUnits.indexOf(unit)) * 2 ** 20;
}

/** Splits a field that holds a list at commas and white space. */
export const listOf = (text: string): string[] => text.split(/[\s,]+/).filter(Boolean);

function Input({ f, value, set }: { f: Field; value: string; set: (v: string) => void }) {
  const id = `field-${f.name}`;
  const hint = f.hint ? { "aria-describedby": `${id}-hint` } : {};
  if (f.kind === "check")
    return (
      <label class="check">
        <input type="checkbox" checked={value === "yes"} onChange={(e) => set(e.currentTarget.checked ? "yes" : "")} />
        <span>{f.label}</span>
        {f.hint && <small>{f.hint}</small>}
      </label>
    );
  const [n, unit] = value.split(" ");
  return (
    <div class="field">
      <label for={id}>{f.label}</label>
      {f.kind === "choice" ? (
        <select id={id} value={value} onChange={(e) => set(e.currentTarget.value)} {...hint}>
          {f.choices?.map(([v, text]) => (
            <option value={v}>{text}</option>
          ))}
        </select>
      ) : f.kind === "lines" ? (
        <textarea id={id} rows={3} spellcheck={false} required={!f.optional} value={value} onInput={(e) => set(e.currentTarget.value)} {...hint} />
      ) : f.kind === "size" ? (
        <div class="size">
          <input id={id} type="number" min={(f.leastBytes ?? 0) / sizeOf(`1 ${unit}`)} step="any" required value={n} onInput={(e) => set(`${e.currentTarget.value} ${unit}`)} {...hint} />
          <select aria-label="Unit" value={unit} onChange={(e) => set(`${n} ${e.currentTarget.value}`)}>
            {sizeUnits.map((u) => (
              <option>{u}</option>
            ))}
          </select>
        </div>
      ) : (
        <input id={id} type={f.kind === "number" ? "number" : "text"} autocomplete="off" spellcheck={false} required={!f.optional} value={value} ref={(e) => e?.setCustomValidity(f.invalid?.(value) ?? "")} onInput={(e) => set(e.currentTarget.value)} {...hint} />
      )}
      {f.hint && <small id={`${id}-hint`}>{f.hint}</small>}
    </div>
  );
}

function Form({ a, close }: { a: ActionOf; close: () => void }) {
  const [v, setV] = useState<Values>(() => Object.fromEntries((a.fields ?? []).map((f) => [f.name, f.value ?? (f.kind === "size" ? "10 GiB" : "")])));
  const [typed, setTyped] = useState("");
  const [line, setLine] = useState("");
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState("");
  const box = useRef<HTMLDialogElement>(null);
  const method = a.method ?? "POST";
  const body = () => a.body?.(v) ?? {};
  useEffect(() => box.current?.showModal(), []);
  useEffect(() => {
    let current = true; // answers can overtake each other
    const show = (text: string) => current && setLine(text);
    const t = setTimeout(() => commandFor(method, a.path(v), body()).then(show, () => show("")), 200);
    return () => {
      current = false;
      clearTimeout(t);
    };
  }, [JSON.stringify(v)]);
  const submit = async (e: Event) => {
    e.preventDefault();
    setBusy(true);
    setError("");
    try {
      const { out } = await act(method, a.path(v), body());
      close();
      if (out !== undefined) a.done?.(out, v);
    } catch (err) {
      setError((err as Error).message);
      setBusy(false);
    }
  };
  return (
    <dialog ref={box} onClose={close} aria-labelledby="action-title">
      <form onSubmit={(e) => void submit(e)}>
        <h2 id="action-title">{a.title}</h2>
        {a.text && (
          <div class="text">
            <Sentence text={a.text} />
          </div>
        )}
        {a.fields?.filter((f) => f.when?.(v) ?? true).map((f) => (
          <Input key={f.name} f={f} value={v[f.name]} set={(x) => (setV({ ...v, [f.name]: x }), setError(""))} />
        ))}
        {a.confirm && (
          <div class="field">
            <label for="confirm">
              Type <strong>{a.confirm}</strong> to confirm
            </label>
            <input id="confirm" autocomplete="off" spellcheck={false} value={typed} onInput={(e) => setTyped(e.currentTarget.value)} />
          </div>
        )}
        {line && (
          <div class="same">
            <small>Equivalent command</small>
            <Command text={line} />
          </div>
        )}
        {error && <Trouble text={error} />}
        <footer>
          <button type="button" onClick={close}>
            Cancel
          </button>
          <button type="submit" class={a.danger ? "danger" : "main"} disabled={busy || (a.confirm !== undefined && typed !== a.confirm)}>
            {busy ? "Working…" : a.button}
          </button>
        </footer>
      </form>
    </dialog>
  );
}

/** A button for who may; others see that it is there, and that it is not for them. */
export function Action(a: ActionOf) {
  const [open, setOpen] = useState(false);
  const me = useContext(Who);
  const why = me?.may[a.may] ? a.disabled : `Your role (${me?.role || "none"}) does not allow this`;
  return (
    <>
      <button type="button" class={a.danger ? "danger" : ""} disabled={!!why} title={why} onClick={() => setOpen(true)}>
        {a.button}
      </button>
      {open && <Form a={a} close={() => setOpen(false)} />}
    </>
  );
}
