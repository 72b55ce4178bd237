// One chart over time, with axes, a read-out of the values under the pointer, and zoom by dragging.
import type { JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

/** An interval that ends at a time in Unix seconds. */
export interface Point {
  at: number;
  seconds: number;
}

export interface Line<P> {
  name: string;
  /** null leaves a gap. */
  of: (r: P) => number | null;
  /** A CSS variable. */
  colour: string;
  dashed?: boolean;
}

/** From and to, in Unix seconds. */
export type Period = [number, number];

export interface PlotProps<P> {
  title: string;
  lines: Line<P>[];
  format: (n: number) => string;
  /** The axis counts in powers of two. */
  binary?: boolean;
  points: P[];
  period: Period;
  zoom: (period: Period | null) => void;
}

const height = 150;
const binarySteps = Array.from({ length: 56 }, (_, i) => 2 ** i);
const style = (name: string): string => getComputedStyle(document.documentElement).getPropertyValue(name);
const clock = (seconds: number, options: Intl.DateTimeFormatOptions): string => new Date(seconds * 1000).toLocaleString([], { hourCycle: "h23", ...options });

/** The columns for uPlot. Where the node has no samples, an empty point breaks the lines. */
function columns<P extends Point>(points: P[], lines: Line<P>[]): uPlot.AlignedData {
  const spaced = points.flatMap<P | number>((r, i) => (i > 0 && r.at - points[i - 1].at > 2.5 * r.seconds ? [points[i - 1].at + 1, r] : [r]));
  return [spaced.map((r) => (typeof r === "number" ? r : r.at)), ...lines.map((l) => spaced.map((r) => (typeof r === "number" ? null : l.of(r))))];
}

function tickLabels(_: uPlot, ticks: number[], _axis: number, _space: number, step: number): string[] {
  return ticks.map((t) => clock(t, step >= 86_400 ? { day: "numeric", month: "short" } : { hour: "2-digit", minute: "2-digit", second: step < 60 ? "2-digit" : undefined }));
}

function options<P>(p: PlotProps<P>, width: number, zoom: PlotProps<P>["zoom"]): uPlot.Options {
  const axis = { stroke: () => style("--quiet"), grid: { stroke: () => style("--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui, sans-serif" };
  // Without a pointer over the chart, the read-out has the latest values.
  const readOut = (format: (n: number) => string) => (u: uPlot, value: number | null, series: number, at: number | null) => {
    const n = at === null ? u.data[series].at(-1) : value;
    return n === null || n === undefined ? "–" : format(n);
  };
  return {
    width,
    height,
    padding: [8, 16, 0, 0],
    scales: { y: { range: (_u, _min, max) => [0, Math.max(max * 1.1 || 0, p.binary ? 4096 : 4)] } },
    axes: [
      { ...axis, size: 26, space: 80, values: tickLabels },
      { ...axis, size: 72, space: 26, incrs: p.binary ? binarySteps : undefined, values: (_, ticks) => ticks.map(p.format) },
    ],
    series: [
      { label: "at", value: readOut((t) => clock(t, { hour: "2-digit", minute: "2-digit", second: "2-digit" })) },
      ...p.lines.map((l) => ({ label: l.name, stroke: () => style(l.colour), width: 1.75, dash: l.dashed ? [5, 4] : undefined, points: { size: 3, fill: () => style(l.colour) }, value: readOut(p.format) })),
    ],
    legend: { markers: { dash: (_, series) => (p.lines[series - 1]?.dashed ? "dashed" : "solid") } },
    cursor: { y: false, sync: { key: "history" }, drag: { setScale: false }, bind: { dblclick: () => () => (zoom(null), null) } },
    hooks: {
      setSelect: [
        (u) => {
          if (u.select.width > 4) zoom([u.posToVal(u.select.left, "x"), u.posToVal(u.select.left + u.select.width, "x")]);
          u.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
        },
      ],
    },
  };
}

export function Plot<P extends Point>(p: PlotProps<P>): JSX.Element {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const latest = useRef(p);
  latest.current = p;
  const draw = (): void => {
    const { points, lines, period } = latest.current;
    plot.current?.batch(() => {
      plot.current?.setData(columns(points, lines), false);
      plot.current?.setScale("x", { min: period[0], max: period[1] });
    });
  };
  useEffect(() => {
    const element = box.current as HTMLDivElement;
    const create = (): void => {
      plot.current?.destroy();
      plot.current = new uPlot(options(p, element.clientWidth, (period) => latest.current.zoom(period)), columns(latest.current.points, p.lines), element);
      draw();
    };
    create();
    const sizes = new ResizeObserver(() => requestAnimationFrame(() => plot.current?.setSize({ width: element.clientWidth, height })));
    const themes = new MutationObserver(create);
    const system = matchMedia("(prefers-color-scheme: dark)");
    sizes.observe(element);
    themes.observe(document.documentElement, { attributeFilter: ["data-theme"] });
    system.addEventListener("change", create);
    return () => {
      sizes.disconnect();
      themes.disconnect();
      system.removeEventListener("change", create);
      plot.current?.destroy();
      plot.current = undefined;
    };
  }, [p.lines.map((l) => l.name).join()]);
  useEffect(draw, [p.points, ...p.period]);
  return (
    <figure class="plot" aria-label={`${p.title} over time`}>
      <figcaption>{p.title}</figcaption>
      <div ref={box} />
    </figure>
  );
}
