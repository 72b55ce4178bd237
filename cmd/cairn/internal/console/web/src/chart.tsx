// How fast something was over time. Where nothing was seen, nothing is drawn.
import { ChartLine, ZoomOut } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useKnown } from "./api";
import { bytes, micros } from "./format";
import { Empty } from "./page";
import type { Line, Period, Plot as PlotComponent } from "./plot";
import type { Rate } from "./types";
import { Age, Section } from "./ui";

const spans: [string, number][] = [
  ["1 hour", 3600],
  ["1 day", 86_400],
  ["1 week", 7 * 86_400],
  ["1 month", 30 * 86_400],
];

const [read, write] = ["--line-0", "--line-1"];
const iops: Line[] = [{ name: "reads", colour: read, of: (r) => r.readsPerSecond }, { name: "writes", colour: write, of: (r) => r.writesPerSecond }];
const throughput: Line[] = [{ name: "read", colour: read, of: (r) => r.readBytesPerSecond }, { name: "written", colour: write, of: (r) => r.writeBytesPerSecond }];
const means: Line[] = [{ name: "read, mean", colour: read, of: (r) => r.readUs || null }, { name: "write, mean", colour: write, of: (r) => r.writeUs || null }];
const percentiles: Line[] = [
  { name: "read p50", colour: read, of: (r) => r.readP50Us ?? null },
  { name: "read p99", colour: read, dashed: true, of: (r) => r.readP99Us ?? null },
  { name: "write p50", colour: write, of: (r) => r.writeP50Us ?? null },
  { name: "write p99", colour: write, dashed: true, of: (r) => r.writeP99Us ?? null },
];
const capacity: Line[] = [
  { name: "used", colour: "--main", of: (r) => (r.capacityBytes ? (r.usedBytes ?? 0) : null) },
  { name: "capacity", colour: "--quiet", dashed: true, of: (r) => r.capacityBytes ?? null },
];
const stored: Line[] = [{ name: "on all replicas", colour: "--main", of: (r) => r.usedBytes ?? 0 }];

const notes = {
  host: "The I/O of the volumes that this host serves, and the space of its disks.",
  store: "Latency percentiles are those of this store's requests. All other figures of I/O are those of the whole block device.",
};

/** Charts of a volume, a host or a store, or of the whole cluster. */
export function History(of: { volume?: string; host?: string; store?: string }) {
  const [seconds, setSeconds] = useState(3600);
  const [zoomed, zoom] = useState<Period | null>(null);
  const k = useKnown<Rate[]>(`/history?${new URLSearchParams({ seconds: String(seconds), ...of })}`);
  const [Plot, setPlot] = useState<typeof PlotComponent>();
  useEffect(() => void import("./plot").then((m) => setPlot(() => m.Plot)), []); // the first screen does not wait for the library
  const points = k.data ?? [];
  const to = Math.max(k.at / 1000, points.at(-1)?.at ?? 0);
  const each = (n: number) => `${n < 10 ? n.toFixed(1).replace(/\.0$/, "") : Math.round(n).toLocaleString("en")}/s`;
  const from = Math.max(to - seconds, Math.min(points[0]?.at ?? 0, to - 60)); // a node that has just begun fills the picture too
  const shared = { points, period: zoomed ?? ([from, to] as Period), zoom };
  const onlyMeans = points.some((r) => r.readUs || r.writeUs) && !points.some((r) => r.readP50Us || r.writeP50Us);
  return (
    <Section
      title="Performance and space"
      actions={
        <>
          {zoomed && (
            <button type="button" onClick={() => zoom(null)}>
              <ZoomOut size={16} aria-hidden="true" /> Reset zoom
            </button>
          )}
          <select aria-label="Time range" value={seconds} onChange={(e) => (setSeconds(Number(e.currentTarget.value)), zoom(null))}>
            {spans.slice(0, Object.keys(of).length ? 2 : undefined).map(([name, s]) => (
              <option value={s}>{name}</option>
            ))}
          </select>
        </>
      }
    >
      {points.length === 0 || !Plot ? (
        k.at && Plot ? (
          <Empty icon={ChartLine} title="No data for this time range">
            This node takes a sample every 10 seconds{of.volume && " while the volume is attached"}.
          </Empty>
        ) : (
          <Age of={k} />
        )
      ) : (
        <>
          <div class="charts">
            <Plot title="IOPS" {...shared} format={each} lines={iops} />
            <Plot title="Throughput" {...shared} binary format={(n) => `${bytes(Math.round(n))}/s`} lines={throughput} />
            <Plot title="Latency" {...shared} format={(n) => micros(Math.round(n))} lines={onlyMeans ? means : percentiles} />
            <Plot title={of.volume ? "Stored data" : of.host || of.store ? "Space" : "Usable space"} {...shared} binary format={(n) => bytes(Math.round(n))} lines={of.volume ? stored : capacity} />
          </div>
          <small>{of.host ? notes.host : of.store && notes.store} Drag across a chart to zoom.</small>
        </>
      )}
    </Section>
  );
}
