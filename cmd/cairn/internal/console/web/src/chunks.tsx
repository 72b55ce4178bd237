// A volume as strips from its first byte to its last: which chunks are used most, and on which
// stores they lie.
import type { ComponentChildren } from "preact";
import { useContext, useState } from "preact/hooks";
import { useKnown } from "./api";
import { bytes, count } from "./format";
import { to } from "./route";
import type { Chunk, Heat, HotVolume, Volume } from "./types";
import { Age, HostLink, Section, VolumeLink } from "./ui";
import { Who } from "./who";

interface Cell {
  offset: number;
  length: number;
  kind: string;
  title: string;
  strength?: number; // 0 to 1
}

/** The bytes from ≤ offset < until. */
interface Range {
  from: number;
  until: number;
}

function Strip(p: Range & { name: ComponentChildren; says: string; cells: Cell[] }) {
  const percent = (n: number) => (100 * n) / (p.until - p.from);
  return (
    <div class="strip">
      <div>
        {p.name} <small>{p.says}</small>
      </div>
      <svg role="img" aria-label={p.says}>
        {p.cells.map((c) => (
          <rect class={c.kind} x={`${percent(c.offset - p.from)}%`} width={`${Math.max(percent(c.length) * 0.94, 0.25)}%`} height="100%" fill-opacity={c.strength}>
            <title>{`at ${bytes(c.offset)}: ${c.title}`}</title>
          </rect>
        ))}
      </svg>
    </div>
  );
}

const used = (c: { readBytes: number; writtenBytes: number }) => c.readBytes + c.writtenBytes;
const hottest = (vs: HotVolume[]) => Math.max(1, ...vs.map((v) => Math.max(0, ...v.chunks.map(used))));

function HeatStrip(p: Range & { name: ComponentChildren; v: HotVolume; most: number }) {
  const cells = p.v.chunks.map((c) => ({ offset: c.offset, length: p.v.chunkBytes, kind: "hot", title: `${bytes(c.readBytes)} read, ${bytes(c.writtenBytes)} written`, strength: 0.2 + 0.8 * Math.sqrt(used(c) / p.most) }));
  return <Strip {...p} says={`${bytes(p.v.chunks.reduce((n, c) => n + used(c), 0))} of recent I/O`} cells={cells} />;
}

/** The hottest volumes of the cluster. */
export function HotChunks() {
  const k = useKnown<Heat>("/heat");
  const all = k.data?.volumes ?? [];
  return (
    <Section title="Hot chunks" actions={<Age of={k} />}>
      {k.data && <p class="quiet">{all.length ? "Each strip shows one volume from start to end. A stronger colour means more reads and writes; past activity counts half as much every ten minutes." : "No recent reads or writes."}</p>}
      {all.map((v) => (
        <HeatStrip name={<VolumeLink name={v.volume} />} v={v} most={hottest(all)} from={0} until={v.sizeBytes} />
      ))}
    </Section>
  );
}

/** So many chunks are shown at once. */
const page = 512;

export function Chunks({ v }: { v: Volume }) {
  const me = useContext(Who);
  const [froms, setFroms] = useState([0]);
  const from = froms[froms.length - 1];
  const k = useKnown<Chunk[]>(`${to("volumes", v.name)}/map?from=${from}&limit=${page + 1}`);
  const heat = useKnown<Heat>(me?.may.heat && v.attachedOn ? `/heat?volume=${encodeURIComponent(v.name)}` : null).data?.volumes[0];
  const all = (k.data ?? []).filter((c) => c.length > 0); // its keys lie beyond its end
  const range = { from, until: all[page]?.offset ?? v.sizeBytes };
  const stores = new Map<string, { host: string; cells: Cell[] }>();
  for (const c of all.slice(0, page))
    for (const at of c.copies) {
      const [kind, title] = at.filling ? ["filling", "being copied"] : at.inSync ? ["synced", "in sync"] : ["out", "out of sync"];
      if (!stores.has(at.store)) stores.set(at.store, { host: at.host, cells: [] });
      stores.get(at.store)!.cells.push({ ...c, kind, title });
    }
  const says = (store: string, cells: Cell[]) => {
    const of = (kind: string, text: string) => (cells.some((c) => c.kind === kind) ? `, ${cells.filter((c) => c.kind === kind).length} ${text}` : "");
    return `store ${store}: ${count(cells.length, "chunk")}${of("out", "out of sync")}${of("filling", "being copied")}`;
  };
  if (k.data && !all.length && !from) return null;
  return (
    <Section title="Chunk placement" actions={<Age of={k} />}>
      {heat && <HeatStrip name="Activity" v={heat} most={hottest([heat])} {...range} />}
      {[...stores]
        .sort((a, b) => a[1].host.localeCompare(b[1].host, "en", { numeric: true }))
        .map(([store, s]) => (
          <Strip name={<HostLink name={s.host} />} says={says(store, s.cells)} cells={s.cells} {...range} />
        ))}
      <small class="axis">
        <span>{bytes(range.from)}</span>
        <span>{bytes(range.until)}</span>
      </small>
      <div class="actions">
        {froms.length > 1 && (
          <button type="button" onClick={() => setFroms(froms.slice(0, -1))}>
            Previous
          </button>
        )}
        {all.length > page && (
          <button type="button" onClick={() => setFroms([...froms, range.until])}>
            Next {page} chunks
          </button>
        )}
      </div>
    </Section>
  );
}
