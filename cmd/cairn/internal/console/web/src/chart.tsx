// How fast something was over time. Where nothing was seen, nothing is drawn.
import { ChartLine, ZoomOut } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { useKnown } from "./api";
import { bytes, micros } from "./format";
import { Empty } from "./page";
import type { Line, Period, Plot as PlotComponent, PlotProps, Point } from "./plot";
import type { Load, Rate } from "./types";
import { Age, Section } from "./ui";

const spans: [string, number][] = [
  ["1 hour", 3600],
  ["1 day", 86_400],
  ["1 week", 7 * 86_400],
  ["1 month", 30 * 86_400],
];

const [read, write] = ["--line-0", "--line-1"];
const iops: Line<Rate>[] = [{ name: "reads", colour: read, of: (r) => r.readsPerSecond }, { name: "writes", colour: write, of: (r) => r.writesPerSecond }];
const throughput: Line<Rate>[] = [{ name: "read", colour: read, of: (r) => r.readBytesPerSecond }, { name: "written", colour: write, of: (r) => r.writeBytesPerSecond }];
const means: Line<Rate>[] = [{ name: "read, mean", colour: read, of: (r) => r.readUs || null }, { name: "write, mean", colour: write, of: (r) => r.writeUs || null }];
const percentiles: Line<Rate>[] = [
  { name: "read p50", colour: read, of: (r) => r.readP50Us ?? null },
  { name: "read p99", colour: read, dashed: true, of: (r) => r.readP99Us ?? null },
  { name: "write p50", colour: write, of: (r) => r.writeP50Us ?? null },
  { name: "write p99", colour: write, dashed: true, of: (r) => r.writeP99Us ?? null },
];
const capacity: Line<Rate>[] = [
  { name: "used", colour: "--main", of: (r) => (r.capacityBytes ? (r.usedBytes ?? 0) : null) },
  { name: "capacity", colour: "--quiet", dashed: true, of: (r) => r.capacityBytes ?? null },
];
const stored: Line<Rate>[] = [{ name: "on all replicas", colour: "--main", of: (r) => r.usedBytes ?? 0 }];

const notes = {
  host: "The I/O of the volumes that this host serves, and the space of its disks.",
  store: "Latency percentiles are those of this store's requests. All other figures of I/O are those of the whole block device.",
};

const cpu: Line<Load>[] = [{ name: "busy", colour: "--main", of: (r) => r.cpuPercent ?? null }];
const memory: Line<Load>[] = [
  { name: "used", colour: "--main", of: (r) => r.memoryUsedBytes ?? null },
  { name: "total", colour: "--quiet", dashed: true, of: (r) => r.memoryBytes ?? null },
];
const network: Line<Load>[] = [{ name: "received", colour: read, of: (r) => r.receivedBytesPerSecond ?? null }, { name: "sent", colour: write, of: (r) => r.sentBytesPerSecond ?? null }];

const rounded = (n: number) => (n < 10 ? n.toFixed(1).replace(/\.0$/, "") : Math.round(n).toLocaleString("en"));
const inBytes = { binary: true, format: (n: number) => bytes(Math.round(n)) };
const inBytesPerSecond = { binary: true, format: (n: number) => `${bytes(Math.round(n))}/s` };

interface Chart<P> extends Omit<PlotProps<P>, "points" | "period" | "zoom"> {
  unknown?: string; // shown instead of a chart that has no values
}

/** A section of charts with one time range. sampled says when there are samples. */
function Charts<P extends Point>({ title, path, of, charts, note, sampled }: { title: string; path: string; of: Record<string, string>; charts: (points: P[]) => Chart<P>[]; note?: string; sampled?: string }) {
  const [seconds, setSeconds] = useState(3600);
  const [zoomed, zoom] = useState<Period | null>(null);
  const k = useKnown<P[]>(`${path}?${new URLSearchParams({ seconds: String(seconds), ...of })}`);
  const [Plot, setPlot] = useState<typeof PlotComponent>();
  useEffect(() => void import("./plot").then((m) => setPlot(() => m.Plot)), []); // the first screen does not wait for the library
  const points = k.data ?? [];
  const to = Math.max(k.at / 1000, points.at(-1)?.at ?? 0);
  const from = Math.max(to - seconds, Math.min(points[0]?.at ?? 0, to - 60)); // a node that has just begun fills the picture too
  const shared = { points, period: zoomed ?? ([from, to] as Period), zoom };
  return (
    <Section
      title={title}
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
            This node takes a sample every 10 seconds{sampled && ` ${sampled}`}.
          </Empty>
        ) : (
          <Age of={k} />
        )
      ) : (
        <>
          <div class="charts">
            {charts(points).map((c) =>
              c.unknown && points.every((p) => c.lines.every((l) => l.of(p) === null)) ? (
                <figure key={c.title} class="plot" aria-label={`${c.title} over time`}>
                  <figcaption>{c.title}</figcaption>
                  <p class="quiet">{c.unknown}</p>
                </figure>
              ) : (
                <Plot key={c.title} {...c} {...shared} />
              ),
            )}
          </div>
          <small>{note} Drag across a chart to zoom.</small>
        </>
      )}
    </Section>
  );
}

/** The I/O and space of a volume, a host or a store, or of the whole cluster. */
export function History(of: { volume?: string; host?: string; store?: string }) {
  const onlyMeans = (points: Rate[]) => points.some((r) => r.readUs || r.writeUs) && !points.some((r) => r.readP50Us || r.writeP50Us);
  const charts = (points: Rate[]): Chart<Rate>[] => [
    { title: "IOPS", format: (n) => `${rounded(n)}/s`, lines: iops },
    { title: "Throughput", ...inBytesPerSecond, lines: throughput },
    { title: "Latency", format: (n) => micros(Math.round(n)), lines: onlyMeans(points) ? means : percentiles },
    { title: of.volume ? "Stored data" : of.host || of.store ? "Space" : "Usable space", ...inBytes, lines: of.volume ? stored : capacity },
  ];
  return <Charts title="Performance and space" path="/history" of={of} charts={charts} note={of.host ? notes.host : of.store && notes.store} sampled={of.volume && "while the volume is attached"} />;
}

/** The CPU, memory and network of a host or a VM. */
export function LoadHistory(of: { host?: string; vm?: string }) {
  const interfaces = of.vm ? "bridged NICs" : "physical interfaces";
  const charts = (): Chart<Load>[] => [
    { title: "CPU", format: (n) => `${rounded(n)} %`, lines: cpu, unknown: "Unknown: a rate needs two samples." },
    { title: "Memory", ...inBytes, lines: memory, unknown: "Unknown." },
    { title: "Network", ...inBytesPerSecond, lines: network, unknown: `Unknown: only ${interfaces} are measured, from their second sample on.` },
  ];
  const note = of.vm ? "CPU and memory are those of the VM's QEMU process, so they can exceed the guest's size." : "The whole machine, including its VMs.";
  return <Charts title="CPU, memory and network" path="/history/load" of={of} charts={charts} note={note} sampled={`while the ${of.vm ? "VM" : "host"} runs, unless the host has an older version of cairn`} />;
}
