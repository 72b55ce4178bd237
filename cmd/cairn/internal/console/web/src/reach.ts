// Bytes to and from a part of a VM, through its node's API.
import { act, openStream } from "./api";
import { to } from "./route";
import { readEvents, type ServerEvent } from "./sse";

export interface Reached {
  send: (b: Uint8Array) => void;
  close: () => void;
}

export interface Listener {
  ready?: () => void;
  data: (b: Uint8Array) => void;
  end: (why: string) => void;
}

const packed = (b: Uint8Array) => btoa(Array.from(b, (c) => String.fromCharCode(c)).join(""));
const unpacked = (s: string) => Uint8Array.from(atob(s), (c) => c.charCodeAt(0));

export function reach(vm: string, part: "console" | "display", l: Listener): Reached {
  const stop = new AbortController();
  let id = "";
  let waiting: number[] = []; // what is typed goes in order, one request after the other
  let sending = false;
  const end = (why: string) => {
    if (stop.signal.aborted) return;
    stop.abort();
    l.end(why);
  };
  const flush = async () => {
    if (sending || waiting.length === 0 || !id) return;
    sending = true;
    const now = new Uint8Array(waiting);
    waiting = [];
    await act("POST", to("typed", id), { data: packed(now) }, true).catch((e: Error) => end(e.message));
    sending = false;
    void flush();
  };
  const take = (e: ServerEvent) => {
    if (stop.signal.aborted) return;
    if (e.type === "message") l.data(unpacked(e.data));
    if (e.type === "end") end("The console was closed: the VM has stopped, or its host is not responding.");
    if (e.type !== "ready") return;
    id = e.data;
    l.ready?.();
    void flush();
  };
  const lost = () => end("The connection to this node was lost.");
  openStream(to("vms", vm, "reach", part), stop.signal).then(
    (res) => readEvents(res, take).then(lost, lost),
    (e: Error) => end(`Cannot open the console: ${e.message}`),
  );
  return {
    send: (b) => {
      waiting.push(...b);
      void flush();
    },
    close: () => stop.abort(),
  };
}
