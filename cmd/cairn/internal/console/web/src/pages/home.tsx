// The first screen: is my data safe, what is wrong since when, for whom, and what to do.
import { useContext } from "preact/hooks";
import { useKnown, type Known } from "../api";
import { History } from "../chart";
import { bytes, count, moment } from "../format";
import { Rebuilds } from "../rebuilds";
import type { Event, Finding, Space, Summary } from "../types";
import { Age, Bar, Link, Section, Sentence, useNow, usePaged } from "../ui";
import { Volumes } from "./volumes";
import { Who } from "../who";

/** Older than this, what is known says nothing of now. */
const unknownMs = 30_000;

interface Verdict {
  is: "good" | "warning" | "bad" | "unknown";
  title: string;
  text: string;
}

export function verdict(k: Known<Summary>, now: number): Verdict {
  const s = k.data;
  if (!s && !k.error) return { is: "unknown", title: "Checking cluster health…", text: "" };
  if (!s || now - k.at > unknownMs) return { is: "unknown", title: "Cluster health is unknown", text: s ? "The information below is out of date." : "The cluster has not responded yet." };
  const worst = (severity: string) => s.evidence.filter((f) => f.severity === severity).length;
  const { all, healthy, degraded, unavailable } = s.volumes;
  if (unavailable) return { is: "bad", title: `${count(unavailable, "volume")} unavailable`, text: "Reads or writes are blocked or failing. See the findings below for the cause." };
  if (worst("critical")) return { is: "bad", title: "Data or availability is at risk", text: `Act now on the ${count(worst("critical"), "critical finding")} below: data or availability has been lost, or will be after one more failure.` };
  const silent = s.hosts.filter((h) => h.silent).length;
  if (silent) return { is: "unknown", title: "Part of the cluster is not responding", text: `Heartbeats arrive from ${count(silent, "host")} that did not report volume health.` };
  if (healthy + degraded < all) return { is: "unknown", title: "Volume health is unknown", text: "The metadata leader runs an older version." };
  if (worst("warning")) return { is: "warning", title: "Your data is safe, but the cluster is degraded", text: "No data is lost and volumes are available. See the warnings below." };
  if (degraded) return { is: "warning", title: `${count(degraded, "volume")} degraded`, text: "All volumes are available, but some have fewer in-sync replicas than configured." };
  return { is: "good", title: "Your data is safe", text: all ? `All replicas of ${count(all, "volume")} are in sync.` : "No volumes yet." };
}

export function FindingItem({ f }: { f: Finding }) {
  return (
    <li class={`finding ${f.severity}`}>
      <h2>
        <span class={`tag ${{ critical: "bad", warning: "warning" }[f.severity] ?? ""}`}>{f.severity}</span>{" "}
        <span class="say">
          <Sentence text={f.what} />
        </span>
      </h2>
      <dl>
        {f.since && (
          <div>
            <dt>Since</dt>
            <dd>{/^\d{4}-/.test(f.since) ? moment(f.since) : f.since}</dd>
          </div>
        )}
        {f.means && (
          <div>
            <dt>Impact</dt>
            <dd>
              <Sentence text={f.means} />
            </dd>
          </div>
        )}
        {f.next && (
          <div>
            <dt>Next step</dt>
            <dd>
              <Sentence text={f.next} />
            </dd>
          </div>
        )}
      </dl>
    </li>
  );
}

/** The space for volumes with the default replica count. */
function FreeSpace({ space }: { space: Space }) {
  const at = space.byReplicas.slice(0, 3).pop();
  if (!at) return <div>No stores yet</div>;
  const taken = at.effectiveBytes - at.writableBytes;
  const limit = at.limitedBy.length > 2 ? count(at.limitedBy.length, "host") : at.limitedBy.join(" and ");
  return (
    <div title={`${bytes(space.rawBytes)} raw, ${bytes(space.usableBytes)} usable`}>
      <b>{bytes(at.writableBytes)}</b>
      free of {bytes(at.effectiveBytes)} {at.degraded ? "on the hosts that are up" : `at ${count(at.replicas, "replica")}`}
      {limit && `, limited by ${limit}`}
      <Bar part={taken} of={at.effectiveBytes} label={`${bytes(taken)} of ${bytes(at.effectiveBytes)} taken`} />
    </div>
  );
}

function Numbers({ s }: { s: Summary }) {
  const up = s.hosts.filter((h) => h.up).length;
  const meta = s.meta.filter((m) => m.state !== "unreachable").length;
  return (
    <div class="numbers">
      <Link to="/hosts">
        <b>
          {up} of {s.hosts.length}
        </b>
        hosts up
      </Link>
      <Link to="/volumes">
        <b>{s.volumes.all.toLocaleString("en")}</b>
        {s.volumes.all === 1 ? "volume" : "volumes"}, {s.volumes.attached} attached{s.volumes.degraded > 0 && `, ${s.volumes.degraded} degraded`}
        {s.volumes.unavailable > 0 && `, ${s.volumes.unavailable} unavailable`}
      </Link>
      <FreeSpace space={s.space} />
      <div>
        <b>
          {meta} of {s.meta.length}
        </b>
        metadata nodes reachable
      </div>
    </div>
  );
}

export function Home() {
  const me = useContext(Who);
  return me?.may.summary ? <Overview /> : <Volumes />;
}

function Overview() {
  const k = useKnown<Summary>("/summary");
  const events = useKnown<Event[]>("/events?last=8");
  const v = verdict(k, useNow(1000));
  const s = k.data;
  const [findings, more] = usePaged(s?.evidence, 10);
  return (
    <>
      <div class={`verdict ${v.is}`} role="status">
        <h1>{v.title}</h1>
        {v.text && <p>{v.text}</p>}
        {(k.at > 0 || k.error) && <Age of={{ ...k, at: k.at - (s?.ageMs ?? 0) }} />}
      </div>
      {findings.length > 0 && (
        <ul class="findings" aria-label="Findings, most severe first">
          {findings.map((f) => (
            <FindingItem f={f} />
          ))}
        </ul>
      )}
      {more}
      {s && <Numbers s={s} />}
      <Rebuilds />
      <History />
      <Section title="Recent events" actions={<Link to="/events">All events</Link>}>
        <ul class="line">
          {[...(events.data ?? [])].reverse().map((e) => (
            <li key={e.seq}>
              <time>{moment(e.time)}</time> {e.what} {e.outcome !== "done" && <span class="tag bad">failed</span>} <small>{e.who}</small>
            </li>
          ))}
        </ul>
      </Section>
    </>
  );
}
