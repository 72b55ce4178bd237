// The fields that choose a new disk: one of its host's devices, or a path.
import type { JSX } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { sizeOf, type Field, type Values } from "../action";
import { get } from "../api";
import type { Body } from "../fields";
import { bytes, count } from "../format";
import { to } from "../route";
import type { HostDevice, HostDevices, Store } from "../types";

/** The value of the field "device" while the user types a path. */
const typed = "typed";

const usable = ["free", "partitioned", "signature"];
const rank = (d: HostDevice): number => [...usable, d.state].indexOf(d.state);
const stateNames: Record<string, string> = { signature: "holds data", "in-use": "in use" };

/** Consent to erase one disk never carries over to another. */
const chosen = (device: string, state = ""): Values => ({ device, state, erase: "" });

async function devicesOf(host?: string, store = ""): Promise<HostDevices & { host: string }> {
  host ??= (await get<Store[]>("/stores")).find((s) => s.id.startsWith(store))?.host;
  if (!host) throw new Error("the store has been removed");
  return { ...(await get<HostDevices>(to("hosts", host, "devices"))), host };
}

/** The list changes only on request, so that no row moves under the pointer. */
function Devices({ host, store, value, set }: { host?: string; store?: string; value: string; set: (more: Values) => void }): JSX.Element {
  const [found, setFound] = useState<Partial<HostDevices & { host: string; error: string }>>();
  const [scans, setScans] = useState(0);
  useLayoutEffect(() => {
    setFound(undefined);
    set(chosen(""));
  }, [host, scans]);
  useEffect(() => {
    let current = true;
    const show = (result: typeof found): void => {
      if (!current) return;
      setFound(result);
      if (!result?.devices?.some((d) => usable.includes(d.state))) set({ device: typed });
    };
    devicesOf(host, store).then(show, (e: Error) => show({ error: e.message }));
    return () => void (current = false);
  }, [host, scans]);
  return (
    <fieldset class="field">
      <legend>New disk{found?.host && ` in ${found.host}`}</legend>
      <div class="devices" tabIndex={found?.devices?.length ? 0 : undefined}>
        {[...(found?.devices ?? [])].sort((a, b) => rank(a) - rank(b)).map((d) => (
          <label key={d.device} class="check">
            <input type="radio" name="device" disabled={!usable.includes(d.state)} checked={value === d.path} onChange={() => set(chosen(d.path, d.state))} />
            <span>
              <b>{d.device}</b> {bytes(d.sizeBytes)} <span class={`tag ${d.state === "free" ? "good" : usable.includes(d.state) ? "warning" : ""}`}>{stateNames[d.state] ?? d.state}</span> {d.detail}
            </span>
            <small>{[d.model || "model unknown", `serial ${d.serial || "unknown"}`, d.path !== d.device && d.path].filter(Boolean).join(", ")}</small>
          </label>
        ))}
      </div>
      <label class="check">
        <input type="radio" name="device" required checked={value === typed} onChange={() => set(chosen(typed))} />
        <span>A file, or another path</span>
      </label>
      <div class="actions">
        <button type="button" class="small" onClick={() => setScans(scans + 1)}>
          Scan again
        </button>
        <small role="status">{!found ? "Scanning…" : found.error ? `Type the path, because there is no list: ${found.error}` : !!found.omitted && `The list omits ${count(found.omitted, "device")}.`}</small>
      </div>
    </fieldset>
  );
}

const isTyped = (v: Values): boolean => v.device === typed;
const isFile = (v: Values): boolean => isTyped(v) && !!v.path && !v.path.startsWith("/dev/");

/** The host is that of the store to replace, or else the dialog's field "host". */
export const diskFields = (replaces?: string): Field[] => [
  { name: "device", label: "New disk", input: ({ values, set }) => <Devices host={values.host} store={replaces} value={values.device} set={set} /> },
  { name: "path", label: "Path of the new disk", hint: "A device such as /dev/disk/by-id/nvme-…, or a file to create on the host.", when: isTyped },
  { name: "size", label: "Size of the file", kind: "size", value: "100 GiB", when: isFile },
  { name: "thin", label: "Allocate the file's space on demand", kind: "check", when: isFile },
  { name: "erase", label: "Erase the data on the disk", kind: "check", hint: "A mounted disk and one that the cluster uses are never erased.", when: (v) => !!v.device && v.state !== "free" },
];

export const diskIsChosen = (v: Values): boolean => isTyped(v) || v.state === "free" || !!v.erase;

export const diskRequest = (v: Values): Body => ({ path: (isTyped(v) ? v.path : v.device) || "PATH", erase: !!v.erase, ...(isFile(v) && { sizeBytes: sizeOf(v.size), thin: !!v.thin }) });
