// The cluster as a map: hosts, the links between them, hot chunks, what moves, and what a loss would mean.
import { useState } from "preact/hooks";
import { Action } from "../action";
import { useKnown } from "../api";
import { HotChunks } from "../chunks";
import { bytes, count, micros } from "../format";
import { Heading } from "../page";
import { Rebuilds } from "../rebuilds";
import { to } from "../route";
import type { Host, Network, PlaceMove } from "../types";
import { Age, Bar, HostLink, Link, Section, State, Table, VMLink, VolumeLink } from "../ui";
import { isMeasured } from "./disks";
import { howIs, Loss } from "./hosts";

function Tile({ h }: { h: Host }) {
  const is = howIs(h);
  const kind = is === "up" ? "good" : h.up || h.maintenanceUntil ? "warning" : "bad";
  return (
    <Link to={to("hosts", h.name)} class={`tile ${kind}`}>
      <b>{h.name}</b>
      <small>{is}</small>
      {h.stores
        .filter((s) => !s.retired)
        .map((s) => (
          isMeasured(s) ? <Bar part={s.usedBytes} of={s.capacityBytes} label={`store ${s.id.slice(0, 8)}: ${bytes(s.usedBytes)} of ${bytes(s.capacityBytes)} used`} /> : <small>usage unknown</small>
        ))}
    </Link>
  );
}

/** So many hosts are drawn, those with trouble first. */
const drawn = 12;

/** Hosts on the left, spines on the right, and a line for the paths of a host over a spine. */
function Fabric({ hosts, n, spines }: { hosts: Host[]; n: Network; spines: string[] }) {
  const hubs = spines.length ? spines : ["stable"];
  const link = (h: Host, hub: string) => {
    const over = n.reach.filter((r) => r.path === hub && (r.from === h.name || r.to === h.name));
    const alive = over.filter((r) => r.alive).length;
    if (!over.length) return { is: "unknown", says: "unknown" };
    return { is: alive ? "good" : "bad", says: `${alive} of ${count(over.length, "path")} up` };
  };
  const rows = hosts.map((h) => ({ h, links: hubs.map((hub) => link(h, hub)) }));
  const well = (r: (typeof rows)[0]) => Number(r.h.up && r.links.every((l) => l.is !== "bad"));
  const shown = rows.sort((a, b) => well(a) - well(b)).slice(0, drawn);
  const height = 32 * Math.max(shown.length, hubs.length);
  const y = (i: number, of: number) => ((i + 0.5) * height) / of;
  const box = (x: number, at: number, name: string, is: string) => (
    <g class={is}>
      <rect x={x} y={at - 12} width="110" height="24" rx="6" />
      <text x={x + 55} y={at + 4}>
        {name.length > 15 ? `${name.slice(0, 14)}…` : name}
      </text>
    </g>
  );
  return (
    <figure class="fabric">
      <svg viewBox={`0 0 400 ${height}`} role="img" aria-label="Hosts and spines with the links between them; the tables below contain the same information">
        {shown.map((r, i) =>
          r.links.map((l, j) => (
            <line class={l.is} x1="111" y1={y(i, shown.length)} x2="289" y2={y(j, hubs.length)}>
              <title>{`${r.h.name}: ${l.says}`}</title>
            </line>
          )),
        )}
        {shown.map((r, i) => box(1, y(i, shown.length), r.h.name, r.h.up ? "good" : "bad"))}
        {hubs.map((hub, j) => box(289, y(j, hubs.length), spines.length ? hub : "network", "unknown"))}
      </svg>
      <small>
        Solid line: up. Dashed line: down. Dotted line: unknown.{hosts.length > drawn && ` ${drawn} of ${hosts.length} hosts are shown, those with problems first.`}
      </small>
    </figure>
  );
}

function WhatIf({ hosts }: { hosts: Host[] }) {
  const [name, setName] = useState("");
  return (
    <Section
      title="Impact of a host failure"
      actions={
        <select aria-label="Host that fails" value={name} onChange={(e) => setName(e.currentTarget.value)}>
          <option value="">Select a host…</option>
          {hosts.map((h) => (
            <option>{h.name}</option>
          ))}
        </select>
      }
    >
      {name ? <Loss key={name} name={name} /> : <p class="quiet">Select a host to see how many replicas each volume would have left.</p>}
    </Section>
  );
}

/** What would move where, and what it costs. */
function Moves() {
  const [asked, setAsked] = useState(false);
  const k = useKnown<PlaceMove[]>(asked ? "/moves" : null);
  return (
    <Section title="Suggested moves" actions={!asked && <button type="button" onClick={() => setAsked(true)}>Analyze</button>}>
      {!asked && <p class="quiet">Rebalancing moves VMs to their data, or hot data to its VMs, whichever transfers less. The analysis does not move anything.</p>}
      {asked && <Age of={k} />}
      {k.data?.length === 0 && <p>No suggestions: at the current traffic, no move would pay off within an hour.</p>}
      {!!k.data?.length && (
        <>
          <Table label="Suggested moves" head={["Object", "From", "To", "Cost to stay", "Cost to move"]}>
            {k.data.map((m) => (
              <tr>
                <td>
                  {m.step} {m.vm ? <VMLink name={m.vm} /> : m.volume && <VolumeLink name={m.volume} />}
                </td>
                <td>{m.from || "–"}</td>
                <td>{m.to || "–"}</td>
                <td>{bytes(Math.round(m.stay_bytes ?? 0))}</td>
                <td>{bytes(Math.round(m.move_bytes ?? 0))}</td>
              </tr>
            ))}
          </Table>
          <Action may="rebalance" button="Rebalance" title="Rebalance the cluster" text="The moves start now. VMs move by live migration." path={() => "/moves"} />
        </>
      )}
    </Section>
  );
}

export function Map() {
  const hosts = useKnown<Host[]>("/hosts");
  const net = useKnown<Network>("/network");
  const n = net.data;
  const dead = (n?.reach ?? []).filter((r) => !r.alive);
  const spines = [...new Set((n?.reach ?? []).map((r) => r.path).filter((p) => p !== "stable"))].sort();
  return (
    <>
      <Heading title="Map" text="Where the data is, how the hosts are connected, and what a failure would mean." />
      <Section title="Host usage" actions={<Age of={hosts} />}>
        <div class="tiles">
          {hosts.data?.map((h) => (
            <Tile key={h.name} h={h} />
          ))}
        </div>
      </Section>
      <Section title="Storage network" actions={<Age of={net} />}>
        {n && (
          <p>
            {dead.length ? <b class="bad">{dead.length} of {count(n.reach.length, "path")} down.</b> : n.reach.length ? <b>All {n.reach.length} paths are up.</b> : "No paths are monitored. Hosts probe the paths between them, except on loopback addresses."}{" "}
            {n.silent.length > 0 && `No response from ${n.silent.slice(0, 10).join(", ")}${n.silent.length > 10 ? " and others" : ""}.`}
          </p>
        )}
        {!!n?.reach.length && hosts.data && <Fabric hosts={hosts.data} n={n} spines={spines} />}
        {n?.problems.map((p) => <p class="bad">{p}</p>)}
        {spines.length > 0 && (
          <Table label="Spines" head={["Spine", "Paths up", "Highest latency"]}>
            {spines.map((s) => {
              const over = n!.reach.filter((r) => r.path === s);
              const alive = over.filter((r) => r.alive);
              return (
                <tr key={s}>
                  <td>{s}</td>
                  <td>
                    <State is={alive.length === over.length ? "ok" : alive.length ? "degraded" : "down"} /> {alive.length} of {over.length}
                  </td>
                  <td>{alive.length ? micros(Math.round(Math.max(...alive.map((r) => r.rttUs)))) : "–"}</td>
                </tr>
              );
            })}
          </Table>
        )}
        {dead.length > 0 && (
          <Table label="Paths that are down" head={["From", "To", "Path"]}>
            {dead.slice(0, 100).map((r) => (
              <tr>
                <td>
                  <HostLink name={r.from} />
                </td>
                <td>
                  <HostLink name={r.to} />
                </td>
                <td>{r.path}</td>
              </tr>
            ))}
          </Table>
        )}
      </Section>
      <WhatIf hosts={hosts.data ?? []} />
      <HotChunks />
      <Rebuilds />
      <Moves />
    </>
  );
}
