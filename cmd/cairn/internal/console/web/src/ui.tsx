// Parts that every page is made of.
import type { ComponentChildren, TargetedMouseEvent } from "preact";
import { useContext, useEffect, useState } from "preact/hooks";
import type { Known } from "./api";
import { base } from "./base";
import { moment, span } from "./format";
import { go, to } from "./route";
import { Who } from "./who";

export function Link(p: { to: string; class?: string; current?: boolean; children: ComponentChildren }) {
  const click = (e: TargetedMouseEvent<HTMLAnchorElement>) => {
    if (e.ctrlKey || e.metaKey || e.shiftKey || e.button !== 0) return;
    e.preventDefault();
    go(p.to);
  };
  return (
    <a href={base + p.to} class={p.class} aria-current={p.current ? "page" : undefined} onClick={click}>
      {p.children}
    </a>
  );
}

export const VolumeLink = (p: { name: string }) => <Link to={to("volumes", p.name)}>{p.name}</Link>;

/** Hosts are for those who may see the cluster. */
export function HostLink(p: { name: string }) {
  return useContext(Who)?.may.status ? <Link to={to("hosts", p.name)}>{p.name}</Link> : <>{p.name}</>;
}

export const VMLink = (p: { name: string }) => <Link to={to("vms", p.name)}>{p.name}</Link>;

/** Counts on while it is shown. */
export function useNow(everyMs: number): number {
  const [now, setNow] = useState(Date.now());
  useEffect(() => {
    const t = setInterval(() => setNow(Date.now()), everyMs);
    return () => clearInterval(t);
  }, [everyMs]);
  return now;
}

/** How old data may be before it is called old: three rounds of asking. */
const oldMs = 30_000;

/** Says how old data is, and what keeps it from being newer. */
export function Age({ of }: { of: Known<unknown> }) {
  const now = useNow(1000);
  if (!of.at) return of.error ? <Trouble text={of.error.message} /> : <p class="quiet">Loading…</p>;
  const old = now - of.at > oldMs;
  if (of.error) return <Trouble text={`Showing data from ${span(now - of.at)} ago. ${of.error.message}`} />;
  return <span class={old ? "tag warning" : "quiet age"}>{old ? `${span(now - of.at)} old` : `as of ${moment(new Date(of.at).toISOString())}`}</span>;
}

export const Trouble = (p: { text: string }) => (
  <p class="trouble" role="alert">
    {p.text}
  </p>
);

/** A command to be copied. */
export function Command({ text }: { text: string }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard?.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <span class="command">
      <code>{text}</code>
      <button type="button" class="small" onClick={() => void copy()} aria-label={`Copy: ${text}`}>
        {copied ? "Copied" : "Copy"}
      </button>
    </span>
  );
}

/** Capitals stand for what the user has to choose, so such a command is of no use as a copy. */
const isComplete = (text: string) => text.startsWith("cairn ") && !/ [A-Z@]{2,}\b/.test(text);

/**
 * The next step of a finding, whose commands stand between backquotes. Cairn writes all of that text.
 * Errors, reasons and logs can repeat what a user, a guest or a server has said, so they are shown as plain text.
 */
export function Advice({ text }: { text: string }) {
  return <>{text.split("`").map((part, i) => (i % 2 ? isComplete(part) ? <Command text={part} /> : <code>{part}</code> : part))}</>;
}

export function Bar(p: { part: number; of: number; label: string; warn?: boolean }) {
  const percent = p.of > 0 ? Math.min(100, (100 * p.part) / p.of) : 0;
  return (
    <div class={`bar ${p.warn ?? percent >= 85 ? "warning" : ""}`} role="img" aria-label={p.label} title={p.label}>
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}

/** How something is, in a word and a colour. */
export function State({ is }: { is: string }) {
  const good = /^(up|ok|healthy|in-sync|attached|running|serving|done|leader|follower|passed|good|drilled|complete|following|active)$/;
  const bad = /down|hung|fail|bad|damaged|crashed|unknown|unreachable|unavailable|error|ended|split-brain/;
  const kind = good.test(is) ? "good" : bad.test(is) ? "bad" : /degraded|slow|stalled|out|joining|drained|maintenance|retired|waiting|paused|closed|starting|pending|draining|warning|overdue|incomplete|no room|unfollowed|demoting|not backed up/.test(is) ? "warning" : "";
  return <span class={`tag ${kind}`}>{is}</span>;
}

export function Table(p: { head: string[]; children: ComponentChildren; label: string }) {
  return (
    <div class="scroll" tabIndex={0} role="region" aria-label={`${p.label}, scrollable`}>
      <table aria-label={p.label}>
        <thead>
          <tr>
            {p.head.map((h) => (h ? <th scope="col">{h}</th> : <td />))}
          </tr>
        </thead>
        <tbody>{p.children}</tbody>
      </table>
    </div>
  );
}

export function Section(p: { title: string; actions?: ComponentChildren; children: ComponentChildren }) {
  return (
    <section>
      <header>
        <h2>{p.title}</h2>
        {p.actions && <div class="actions">{p.actions}</div>}
      </header>
      {p.children}
    </section>
  );
}

export const Facts = (p: { of: [string, ComponentChildren][] }) => (
  <dl>
    {p.of.map(([name, value]) => (
      <div key={name}>
        <dt>{name}</dt>
        <dd>{value}</dd>
      </div>
    ))}
  </dl>
);

/** The beginning of a list that may be long, and a button for more of it. */
export function usePaged<T>(all: T[] | undefined, step: number): [T[], ComponentChildren] {
  const [most, setMost] = useState(step);
  const left = (all?.length ?? 0) - most;
  const more = left > 0 && (
    <div class="actions">
      <button type="button" onClick={() => setMost(most + step)}>
        Show more
      </button>
      <small>{left.toLocaleString("en")} not shown</small>
    </div>
  );
  return [(all ?? []).slice(0, most), more];
}
