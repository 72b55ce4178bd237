// Something to be done: a button, a dialog with what it needs, and the command that does the
// same.
import type { LucideIcon } from "lucide-preact";
import { Fragment, type ComponentChildren } from "preact";
import { useContext, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { act, commandFor, outcomeOf, refresh } from "./api";
import { notify } from "./notices";
import { Seen } from "./seen";
import type { Done } from "./types";
import { Bar, Command, Trouble } from "./ui";
import { upload } from "./upload";
import { Who } from "./who";

export type Values = Record<string, string>;

export interface Field {
  name: string;
  label: string;
  kind?: "text" | "size" | "number" | "check" | "choice" | "lines" | "password" | "file";
  half?: boolean; // shares a row with its neighbour
  value?: string;
  choices?: [string, string][];
  hint?: string;
  optional?: boolean;
  leastBytes?: number; // of a size
  invalid?: (value: string) => string; // why a value is refused, or ""
  when?: (v: Values) => boolean; // the field is shown only while this holds
  input?: (p: InputProps) => ComponentChildren; // instead of a kind
}

export interface InputProps {
  f: Field;
  values: Values;
  set: (more: Values) => void;
}

export interface Request {
  method?: string;
  path: string;
  body?: Record<string, unknown>;
  label?: string; // names its object in an error
}

export interface ActionOf {
  may: string; // the operation's name
  button: string;
  icon?: LucideIcon;
  primary?: boolean;
  title: string;
  text?: string;
  fields?: Field[];
  confirm?: string; // a name that has to be typed
  danger?: boolean;
  method?: string; // PUT sends the chosen file
  path?: (v: Values) => string;
  body?: (v: Values) => Record<string, unknown>;
  preview?: (v: Values) => Request; // a dry run, whose messages the dialog shows
  review?: (set: (more: Values) => void) => ComponentChildren; // a preview that adds values to the request
  ready?: (v: Values) => boolean; // the request can be sent only while this holds
  first?: (v: Values) => Request | false; // must succeed before the request
  each?: (v: Values) => Request[]; // instead of path: independent requests
  result?: (out: unknown) => ComponentChildren; // if there is any, the dialog shows it
  once?: boolean; // the result cannot be had again, so the dialog stays open until it has come
  done?: (out: unknown, v: Values) => void; // not of what goes on as a task
  disabled?: string; // why it cannot be done now
}

const sizeUnits = ["MiB", "GiB", "TiB"];

/** Sizes are typed as a number and a unit: 10 and GiB are "10 GiB". They are whole MiB. */
export function sizeOf(text: string): number {
  const [n, unit] = text.split(" ");
  return Math.ceil(Number(n) * 1024 ** sizeUnits.indexOf(unit)) * 2 ** 20;
}

function Input({ f, value, set }: { f: Field; value: string; set: (v: string, file?: File) => void }) {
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
    <div class={f.half ? "field half" : "field"}>
      <label for={id}>{f.label}</label>
      {f.kind === "choice" ? (
        <select id={id} value={value} onChange={(e) => set(e.currentTarget.value)} {...hint}>
          {f.choices?.map(([v, text]) => (
            <option value={v}>{text}</option>
          ))}
        </select>
      ) : f.kind === "lines" ? (
        <textarea id={id} rows={3} spellcheck={false} required={!f.optional} value={value} onInput={(e) => set(e.currentTarget.value)} {...hint} />
      ) : f.kind === "file" ? (
        <input id={id} type="file" required onChange={(e) => set(e.currentTarget.files?.[0]?.name ?? "", e.currentTarget.files?.[0])} {...hint} />
      ) : f.kind === "size" ? (
        <div class="size">
          <input id={id} type="number" min={(f.leastBytes ?? 0) / sizeOf(`1 ${unit}`)} step="any" required={!f.optional} value={n} onInput={(e) => set(`${e.currentTarget.value} ${unit}`)} {...hint} />
          <select aria-label="Unit" value={unit} onChange={(e) => set(`${n} ${e.currentTarget.value}`)}>
            {sizeUnits.map((u) => (
              <option>{u}</option>
            ))}
          </select>
        </div>
      ) : (
        <input id={id} {...(f.kind === "number" ? { type: "number", min: 0 } : f.kind === "password" ? { type: "password" } : { type: "text" })} autocomplete="off" spellcheck={false} required={!f.optional} value={value} ref={(e) => e?.setCustomValidity(f.invalid?.(value) ?? "")} onInput={(e) => set(e.currentTarget.value)} {...hint} />
      )}
      {f.hint && <small id={`${id}-hint`}>{f.hint}</small>}
    </div>
  );
}

/** How many requests of a bulk action run at a time. */
const atOnce = 4;

function requestsOf(a: ActionOf, v: Values): Request[] {
  const first = a.first?.(v);
  return a.each?.(v) ?? [...(first ? [first] : []), { method: a.method, path: a.path!(v), body: a.body?.(v) }];
}

function useCommands(requests: Request[], most: number): string[] {
  const [lines, setLines] = useState<string[]>([]);
  const shown = requests.slice(0, most);
  useEffect(() => {
    let current = true; // answers can overtake each other
    const show = (texts: string[]) => current && setLines(texts);
    const t = setTimeout(() => Promise.all(shown.map((r) => commandFor(r.method ?? "POST", r.path, r.body ?? {}))).then(show, () => show([])), 200);
    return () => {
      current = false;
      clearTimeout(t);
    };
  }, [JSON.stringify(shown)]);
  return lines;
}

/**
 * The action that a dialog was opened for. The page behind it is refreshed meanwhile. If that changes the
 * action's object or a field's initial value, the request must still be about what the user has seen.
 */
function useAsOpened(live: ActionOf): ActionOf {
  const shown = (a: ActionOf): string => JSON.stringify([a.title, a.confirm, a.fields?.map((f) => [f.name, f.value])]);
  const kept = useRef(live);
  if (!live.each && shown(live) === shown(kept.current)) kept.current = live;
  const choicesOf = (f: Field): Field["choices"] => (live.title === kept.current.title && live.fields?.find((l) => l.name === f.name)?.choices) || f.choices;
  return { ...kept.current, fields: kept.current.fields?.map((f) => ({ ...f, choices: choicesOf(f) })) };
}

function Preview({ of }: { of: Request }) {
  const [lines, setLines] = useState(["Checking what this would do…"]);
  useEffect(() => void act<Done>("POST", of.path, of.body, true).then(({ out }) => setLines(out?.messages ?? []), (e: Error) => setLines([e.message])), []);
  return (
    <div class="preview" role="status" tabIndex={0}>
      {lines.map((text) => <p class={text.startsWith("warning:") ? "bad" : ""}>{text}</p>)}
    </div>
  );
}

function Form({ a: live, close }: { a: ActionOf; close: () => void }) {
  const a = useAsOpened(live);
  const [v, setV] = useState<Values>(() => Object.fromEntries((a.fields ?? []).map((f) => [f.name, f.value ?? (f.kind === "size" ? "10 GiB" : "")])));
  const [typed, setTyped] = useState("");
  const [busy, setBusy] = useState(false);
  const [share, setShare] = useState(0);
  const [errors, setErrors] = useState<string[]>([]);
  const [result, setResult] = useState<ComponentChildren>(null);
  const box = useRef<HTMLDialogElement>(null);
  const file = useRef<File>(undefined);
  const succeeded = useRef(new Set<string>()); // a second try does not repeat these
  const [seen] = useState(() => new Seen());
  const [closed] = useState(() => new AbortController());
  const requests = requestsOf(a, v);
  const lines = useCommands(requests, a.each ? 1 : 2);
  useEffect(() => box.current?.showModal(), []);
  useLayoutEffect(() => () => closed.abort(), []); // useEffect would let requests start for a frame after Cancel
  const send = async (r: Request) => {
    if (r.method === "PUT") return { out: await upload(r.path, file.current!, setShare, closed.signal) };
    const done = await act(r.method ?? "POST", r.path, r.body ?? {}, requests.length > 1, seen.tagFor(r.path));
    seen.changed(r.path);
    if (a.once && done.goesOn) done.out = await outcomeOf(done.goesOn);
    succeeded.current.add(JSON.stringify(r));
    return done;
  };
  const sendEach = async (left: Request[]) => {
    const failed: string[] = [];
    const all = left.length;
    const work = async () => {
      for (let r = left.shift(); r && !closed.signal.aborted; r = left.shift()) {
        const label = r.label;
        await send(r).catch((err: Error) => failed.push(all > 1 ? `${label}: ${err.message}` : err.message));
        setShare(1 - left.length / all);
      }
    };
    await Promise.all(Array.from({ length: atOnce }, work));
    if (failed.length) return setErrors([...(all > 1 ? [`${failed.length} of ${all} failed.`] : []), ...failed.slice(0, 5)]);
    await seen.catchUp();
    close();
  };
  const sendInOrder = async (left: Request[]) => {
    let out: unknown;
    for (const r of left) ({ out } = await send(r));
    notify(out === undefined ? [`${a.title}: this continues in the background. Follow it under Tasks.`] : ((out as Done).messages ?? []));
    const shown = out !== undefined && a.result?.(out);
    if (shown) return setResult(shown);
    await seen.catchUp();
    close();
    if (out !== undefined) a.done?.(out, v);
  };
  const submit = async (e: Event) => {
    e.preventDefault();
    setBusy(true);
    setErrors([]);
    const left = requests.filter((r) => !succeeded.current.has(JSON.stringify(r)));
    await (a.each ? sendEach(left) : sendInOrder(left)).catch((err: Error) => setErrors([err.message]));
    setBusy(false);
    refresh();
  };
  const setMore = (more: Values) => {
    setV((old) => ({ ...old, ...more }));
    setErrors([]);
  };
  const set = (f: Field) => (text: string, chosen?: File) => {
    file.current = f.kind === "file" ? chosen : file.current;
    setMore({ [f.name]: text });
  };
  const held = busy && a.once;
  return (
    <dialog ref={box} onClose={() => (held ? box.current?.showModal() : close())} aria-labelledby="action-title">
      <h2 id="action-title">{a.title}</h2>
      {result ? (
        <>
          <div class="result">{result}</div>
          <footer>
            <button type="button" class="main" onClick={close} ref={(e) => e?.focus()}>
              Close
            </button>
          </footer>
        </>
      ) : (
        <form onSubmit={(e) => void submit(e)}>
          {a.text && <div class="text">{a.text}</div>}
          {a.preview && <Preview key={JSON.stringify(a.preview(v))} of={a.preview(v)} />}
          {a.review?.(setMore)}
          {a.fields?.filter((f) => f.when?.(v) ?? true).map((f) => (
            <Fragment key={f.name}>{f.input?.({ f, values: v, set: setMore }) ?? <Input f={f} value={v[f.name]} set={set(f)} />}</Fragment>
          ))}
          {a.confirm && (
            <div class="field">
              <label for="confirm">
                Type <strong>{a.confirm}</strong> to confirm
              </label>
              <input id="confirm" autocomplete="off" spellcheck={false} value={typed} onInput={(e) => setTyped(e.currentTarget.value)} />
            </div>
          )}
          {lines.length > 0 && (
            <div class="same">
              <small>Equivalent command{a.each && requests.length > 1 && ` for the first of ${requests.length}`}</small>
              {lines.map((line) => (
                <Command text={line} />
              ))}
            </div>
          )}
          {busy && share > 0 && <Bar part={share} of={1} warn={false} label={`${Math.round(100 * share)} % done`} />}
          {errors.map((text) => (
            <Trouble text={text} />
          ))}
          <footer>
            <button type="button" onClick={close} disabled={held}>
              Cancel
            </button>
            <button type="submit" class={a.danger ? "danger" : "main"} disabled={busy || a.ready?.(v) === false || (a.confirm !== undefined && typed !== a.confirm)}>
              {busy ? "Working…" : a.button}
            </button>
          </footer>
        </form>
      )}
    </dialog>
  );
}

/** A button for who may; others see that it is there, and that it is not for them. */
export function Action(a: ActionOf) {
  const [open, setOpen] = useState(false);
  const button = useRef<HTMLButtonElement>(null);
  const me = useContext(Who);
  const why = me?.may[a.may] ? a.disabled : me?.role === "admin" ? "Single sign-on does not allow this: log in with a token" : `Your role (${me?.role || "none"}) does not allow this`;
  const close = () => {
    setOpen(false);
    setTimeout(() => button.current?.focus({ preventScroll: true }));
  };
  return (
    <>
      <button type="button" ref={button} class={a.danger ? "danger" : a.primary ? "main" : ""} disabled={!!why} title={why} onClick={() => setOpen(true)}>
        {a.icon && <a.icon size={16} aria-hidden="true" />}
        {a.button}
      </button>
      {open && <Form a={a} close={close} />}
    </>
  );
}
