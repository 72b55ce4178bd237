// The way to the node that serves this page: requests, what is known and how old it is, and
// live changes.
import { useLayoutEffect, useState } from "preact/hooks";
import { base } from "./base";
import { sessionHeaders } from "./credentials";
import { readEvents } from "./sse";
import type { Failure, Task } from "./types";

export const prefix = `${base}/api/v1`;

/** A refusal or failure, in the server's words. */
export class Refused extends Error {
  constructor(readonly code: number, text: string) {
    super(text);
  }
}

/** Called when the server no longer knows who asks. */
export const session = { ended: () => {} };

async function ask(method: string, path: string, body?: unknown, signal = AbortSignal.timeout(45_000), seen?: string): Promise<Response> {
  let res: Response;
  try {
    res = await fetch(prefix + path, {
      method,
      headers: { ...sessionHeaders(), ...(seen && { "Cairn-Seen": seen }), ...(body === undefined ? {} : { "Content-Type": "application/json" }) },
      body: body === undefined ? undefined : JSON.stringify(body),
      signal,
    });
  } catch {
    throw new Refused(0, "This node is not responding. Every metadata node serves the same console, so try another one.");
  }
  if (res.ok) return res;
  const text = await res.text();
  let said = `The node returned HTTP status ${res.status}.`;
  try {
    said = (JSON.parse(text) as Failure).error.text;
  } catch {
    // not from the API: the number has to do
  }
  if (res.status === 412) said = "Nothing was done, because this was changed or removed after you opened the dialog. Close it, and look again.";
  if (res.status === 401 && path !== "/login") session.ended();
  throw new Refused(res.status, said);
}

export const get = async <T>(path: string): Promise<T> => (await ask("GET", path)).json();

/** Opens a stream of server-sent events, which lasts until signal aborts it. */
export const openStream = (path: string, signal: AbortSignal): Promise<Response> => ask("GET", path, undefined, signal);

/** Done: the answer, or the task that goes on. */
export interface Done<T> {
  out?: T;
  goesOn?: Task;
}

export async function act<T>(method: string, path: string, body: unknown = {}, quiet = false, seen?: string): Promise<Done<T>> {
  const res = await ask(method, path, method === "DELETE" ? undefined : body, undefined, seen);
  const out = await res.json();
  if (!quiet) refresh();
  return res.status === 202 ? { goesOn: out } : { out };
}

/** Waits for a request that goes on as a task, and returns its answer. A node that is silent for a while is asked again. */
export async function outcomeOf<T>(task: Task): Promise<T> {
  while (task.state === "running") {
    await new Promise((rested) => setTimeout(rested, 1000));
    task = await get<Task>(`/tasks/${task.id}`).catch((err: Refused) => (err.code === 0 || err.code > 500 ? task : Promise.reject(err)));
  }
  if (task.state !== "done") throw new Refused(500, task.error ?? "The task has failed.");
  return task.result as T;
}

/** The command that does the same as a request. */
export async function commandFor(method: string, path: string, body: unknown): Promise<string> {
  const only = path + (path.includes("?") ? "&" : "?") + "only=command";
  return (await (await ask(method, only, method === "POST" ? body : undefined)).json()).command;
}

// ---- what is known

/** What a path answered last. Data that cannot be had anew stays, with its age. */
export interface Known<T> {
  data?: T;
  at: number; // when it was asked for; 0: never answered
  error?: Refused;
}

interface Entry {
  known: Known<unknown>;
  users: Set<(k: Known<unknown>) => void>;
  asking: boolean;
  again: boolean;
}

const entries = new Map<string, Entry>();

/** For a path's first answer, which the next refresh replaces. */
const quicker: Record<string, string> = { "/overview": "/overview?sampled=true" };

/** Asks for a path, and tells its users. An answer never replaces one that was asked for later. */
async function update(path: string, e: Entry): Promise<void> {
  const at = Date.now(); // what is answered was true then, or later
  try {
    const data = await get((!e.known.at && quicker[path]) || path);
    if (at >= e.known.at) e.known = { data, at };
  } catch (err) {
    e.known = { ...e.known, error: err as Refused };
  }
  e.users.forEach((tell) => tell(e.known));
}

async function load(path: string, e: Entry): Promise<void> {
  if (e.asking) {
    e.again = true;
    return;
  }
  e.asking = true;
  const at = Date.now();
  await update(path, e);
  await new Promise((rested) => setTimeout(rested, Math.min(2 * (Date.now() - at), 5000))); // a large cluster is not asked all the time
  e.asking = false;
  if (e.again && e.users.size > 0) {
    e.again = false;
    void load(path, e);
  }
}

/** Keeps what a path answers, and asks again every 10 seconds and when something happens. */
export function useKnown<T>(path: string | null): Known<T> {
  const [known, setKnown] = useState<Known<T>>(() => ((path && entries.get(path)?.known) as Known<T>) ?? { at: 0 });
  // useEffect would clean up a frame late, and the next page would begin with data that it then loses.
  useLayoutEffect(() => {
    if (!path) return;
    let e = entries.get(path);
    if (!e) entries.set(path, (e = { known: { at: 0 }, users: new Set(), asking: false, again: false }));
    const entry = e;
    const tell = setKnown as (k: Known<unknown>) => void;
    entry.users.add(tell);
    setKnown(entry.known as Known<T>);
    if (entry.users.size === 1 && !entry.asking) void load(path, entry);
    return () => {
      entry.users.delete(tell);
      if (entry.users.size === 0) entries.delete(path);
    };
  }, [path]);
  return known;
}

/** The answers that are on the screen, by path. */
export const onScreen = (): [string, unknown][] => [...entries].map(([path, e]) => [path, e.known.data]);

/** Asks for some of those paths at once. */
export async function reload(paths: string[]): Promise<void> {
  await Promise.all([...entries].filter(([path]) => paths.includes(path)).map(([path, e]) => update(path, e)));
}

/** Starts to load a path before anything shows it. */
export function prefetch(path: string): void {
  const e: Entry = { known: { at: 0 }, users: new Set(), asking: false, again: false };
  entries.set(path, e);
  void load(path, e);
}

let soon = 0;

/** Asks anew for all that is on the screen, in a moment. Further news do not put that off. */
export function refresh(): void {
  soon ||= window.setTimeout(() => {
    soon = 0;
    entries.forEach((e, path) => void load(path, e));
  }, 250);
}

/** Everything is somebody else's now. */
export const forget = () => entries.clear();

/**
 * Follows what happens until the page goes. A browser has few connections to a node for all its
 * tabs together, so that a hidden one gives its own back.
 */
export function follow(live: (yes: boolean) => void): () => void {
  let stop = new AbortController();
  const listen = async (signal: AbortSignal) => {
    while (!signal.aborted) {
      try {
        const res = await openStream("/changes", signal);
        live(true);
        await readEvents(res, refresh);
      } catch {
        // shown below
      }
      if (signal.aborted) return;
      live(false);
      await new Promise((rested) => setTimeout(rested, 3000));
      refresh();
    }
  };
  const look = () => {
    stop.abort();
    if (document.hidden) return;
    stop = new AbortController();
    void listen(stop.signal);
    refresh();
  };
  look();
  document.addEventListener("visibilitychange", look);
  const timer = setInterval(() => document.hidden || refresh(), 10_000);
  return () => {
    stop.abort();
    document.removeEventListener("visibilitychange", look);
    clearInterval(timer);
  };
}
