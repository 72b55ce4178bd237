// The heading of a page, and small parts that many pages share.
import type { LucideIcon } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { useContext } from "preact/hooks";
import { bytes, moment, span } from "./format";
import { Bar, Link } from "./ui";
import { Who } from "./who";

interface HeadingProps {
  title: string;
  /** The list that the page belongs to: its path and its title. */
  parent?: [string, string];
  text?: string;
  badges?: ComponentChildren;
  children?: ComponentChildren;
}

export function Heading({ title, parent, text, badges, children }: HeadingProps): JSX.Element {
  return (
    <header class={parent ? "heading detail" : "heading"}>
      <div>
        {parent && (
          <Link to={parent[0]} class="parent">
            {parent[1]}
          </Link>
        )}
        <div class="title">
          <h1>{title}</h1>
          {badges}
        </div>
        {text && <p class="quiet">{text}</p>}
      </div>
      <div class="actions">{children}</div>
    </header>
  );
}

export function Empty({ icon: Icon, title, children }: { icon: LucideIcon; title: string; children?: ComponentChildren }): JSX.Element {
  return (
    <div class="empty">
      <Icon size={32} strokeWidth={1.5} aria-hidden="true" />
      <b>{title}</b>
      {children && <p>{children}</p>}
    </div>
  );
}

/** How full something is. A limit of 0 is none. */
export function Usage({ used, of, format = bytes }: { used: number; of: number; format?: (n: number) => string }): JSX.Element {
  const text = of ? `${format(used)} of ${format(of)}` : format(used);
  return (
    <div class="usage">
      {text}
      {of > 0 && <Bar part={used} of={of} label={`${Math.round((100 * used) / of)} % used`} />}
    </div>
  );
}

/** A time as its distance from now, with the exact time on hover. */
export function Ago({ time, never = "never" }: { time?: string; never?: string }): JSX.Element {
  const ms = Date.now() - Date.parse(time ?? "");
  if (!time || isNaN(ms)) return <span class="quiet">{never}</span>;
  return (
    <time dateTime={time} title={moment(time)}>
      {ms < -1000 ? `in ${span(-ms)}` : `${span(ms)} ago`}
    </time>
  );
}

/** A time as a number that sorts. */
export const timeOf = (time?: string): number => Date.parse(time ?? "") || 0;

/** The names and values of the tags that users have set. */
export const userPairs = (tags?: Record<string, string>): [string, string][] => Object.entries(tags ?? {}).filter(([name]) => !name.startsWith("cairn."));

/** The same as name=value, for display. */
export const userTags = (tags?: Record<string, string>): string[] => userPairs(tags).map(([name, value]) => (value ? `${name}=${value}` : name));

export function Labels({ of }: { of: string[] }): JSX.Element {
  return (
    <>
      {of.length === 0 && "–"}
      {of.map((text) => (
        <span key={text} class="label">
          {text}
        </span>
      ))}
    </>
  );
}

export function useMay(): (operation: string) => boolean {
  const me = useContext(Who);
  return (operation) => !!me?.may[operation];
}

/** What the names of the user's new objects must begin with. */
export function useNamePrefix(): string {
  const tenant = useContext(Who)?.tenant;
  return tenant ? `${tenant}.` : "";
}
