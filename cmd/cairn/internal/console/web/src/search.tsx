// One field finds volumes, VMs and hosts; / goes there.
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import { useKnown } from "./api";
import { go, to } from "./route";
import type { Host, Volume, VM } from "./types";
import { Who } from "./who";

export function Search() {
  const [text, setText] = useState("");
  const me = useContext(Who);
  const [at, setAt] = useState(0);
  const field = useRef<HTMLInputElement>(null);
  const volumes = useKnown<Volume[]>(text ? `/volumes?limit=8&search=${encodeURIComponent(text)}` : null);
  const vms = useKnown<VM[]>(text ? "/vms" : null);
  const hosts = useKnown<Host[]>(text && me?.may.hosts ? "/hosts" : null);
  useEffect(() => {
    const key = (e: KeyboardEvent) => {
      if (e.key !== "/" || (e.target as HTMLElement).closest("input, select, textarea, dialog")) return;
      e.preventDefault();
      field.current?.focus();
    };
    addEventListener("keydown", key);
    return () => removeEventListener("keydown", key);
  }, []);
  const fits = (n: { name: string }) => n.name.includes(text);
  const found = !text
    ? []
    : [
        ...(volumes.data ?? []).filter(fits).map((v) => ["volumes", v.name]),
        ...(vms.data ?? []).filter(fits).slice(0, 5).map((v) => ["vms", v.name]),
        ...(hosts.data ?? []).filter(fits).slice(0, 5).map((v) => ["hosts", v.name]),
      ];
  const open = (f: string[]) => {
    go(to(...f));
    setText("");
    field.current?.blur();
  };
  const key = (e: KeyboardEvent) => {
    if (e.key === "ArrowDown") setAt(Math.min(at + 1, found.length - 1));
    else if (e.key === "ArrowUp") setAt(Math.max(at - 1, 0));
    else if (e.key === "Escape") setText("");
    else if (e.key === "Enter" && found[at]) open(found[at]);
    else return;
    e.preventDefault();
  };
  return (
    <div class="search" role="search">
      <input
        ref={field}
        type="text"
        inputMode="search"
        placeholder="Search  ( / )"
        aria-label="Search volumes, VMs and hosts"
        role="combobox"
        aria-expanded={found.length > 0}
        aria-controls="found"
        value={text}
        onInput={(e) => (setText(e.currentTarget.value), setAt(0))}
        onKeyDown={key}
      />
      {text && (
        <ul id="found" role="listbox">
          {found.map((f, i) => (
            <li role="option" aria-selected={i === at} onMouseDown={() => open(f)}>
              {f[1]} <small>{{ volumes: "volume", vms: "VM", hosts: "host" }[f[0]]}</small>
            </li>
          ))}
          {found.length === 0 && <li class="quiet">{volumes.at ? "No matches" : "Searching…"}</li>}
        </ul>
      )}
    </div>
  );
}
