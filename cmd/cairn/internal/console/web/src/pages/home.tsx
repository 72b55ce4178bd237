// The first screen: is my data safe, what is wrong since when, for whom, and what to do.
import { CircleCheck, CircleHelp, Database, DatabaseBackup, HardDrive, OctagonAlert, Server, TriangleAlert } from "lucide-preact";
import { useContext } from "preact/hooks";
import { useKnown, type Known } from "../api";
import { History } from "../chart";
import { bytes, count, moment, span } from "../format";
import { Problems, SomeVolumes } from "../problems";
import { Rebuilds } from "../rebuilds";
import type { Event, Overview as Summary } from "../types";
import { Age, Bar, Link, Section, useNow } from "../ui";
import { savingsText } from "./disks";
import { author } from "./events";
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
  if (!s || now - k.at + s.ageMs > unknownMs) return { is: "unknown", title: "Cluster health is unknown", text: s ? "The information below is out of date." : "The cluster has not responded yet." };
  const worst = (severity: string) => s.problems.filter((f) => f.severity === severity).length;
  const { all, healthy, degraded, unavailable } = s.volumes;
  if (unavailable) return { is: "bad", title: `${count(unavailable, "volume")} unavailable`, text: "Reads or writes are blocked or failing. The cause is below." };
  if (worst("critical")) return { is: "bad", title: "Data or availability is at risk", text: `Act now on the ${count(worst("critical"), "critical problem")} below: data or availability has been lost, or will be after one more failure.` };
  if (s.unknown) return { is: "unknown", title: "Cluster health is unknown", text: "The metadata service is not responding." };
  if (s.hosts.silent) return { is: "unknown", title: "Part of the cluster is not responding", text: `Heartbeats arrive from ${count(s.hosts.silent, "host")} that did not report volume health.` };
  if (healthy + degraded < all) return { is: "unknown", title: "Volume health is unknown", text: "Some volumes have not reported their health." };
  if (worst("warning")) return { is: "warning", title: "Your data is safe, but the cluster is degraded", text: "No data is lost and volumes are available. See the warnings below." };
  if (degraded) return { is: "warning", title: `${count(degraded, "volume")} degraded`, text: "All volumes are available, but some have fewer in-sync replicas than configured." };
  return { is: "good", title: "Your data is safe", text: all ? `All replicas of ${count(all, "volume")} are in sync.` : "No volumes yet." };
}

function trendOf({ trend }: Summary): string {
  if (!trend) return "The trend is not known yet.";
  const over = `over the last ${span(trend.observedSeconds * 1000)}`;
  if (trend.fullInSeconds && trend.observedSeconds < 3600) return `Growing ${over}. A forecast needs an hour.`;
  if (!trend.fullInSeconds) return `${trend.bytesPerDay > 0 ? "Hardly" : "Not"} growing ${over}.`;
  const days = Math.round(trend.fullInSeconds / 86_400);
  return `Full in ${days > 2 ? count(days, "day") : span(trend.fullInSeconds * 1000)} at ${bytes(trend.bytesPerDay)} a day, as ${over}.`;
}

/** The space for volumes with the default replica count. */
function FreeSpace({ s }: { s: Summary }) {
  const at = s.space;
  const taken = at.effectiveBytes - at.writableBytes;
  const limit = at.limitedBy.length > 2 ? count(at.limitedBy.length, "host") : at.limitedBy.join(" and ");
  return (
    <Link to="/disks">
      <span>
        <HardDrive size={16} aria-hidden="true" /> Usable space
      </span>
      <b>{bytes(at.writableBytes)} free</b>
      <Bar part={taken} of={at.effectiveBytes} label={`${bytes(taken)} of ${bytes(at.effectiveBytes)} taken`} />
      of {bytes(at.effectiveBytes)} {at.degraded ? "on the hosts that are up" : `at ${count(at.replicas, "replica")}`}
      {limit && `, limited by ${limit}`}. {trendOf(s)}
      {s.compression.savedBytes > 0 && ` ${savingsText(s.compression)}`}
    </Link>
  );
}

/** Without a quorum, only the metadata nodes themselves can be counted. */
function UnknownNumbers({ s }: { s: Summary }) {
  const tiles = [[Server, "Hosts"], [Database, "Volumes"], [HardDrive, "Usable space"], [DatabaseBackup, "No recent backup"]] as const;
  return (
    <div class="numbers">
      {tiles.map(([Icon, title]) => (
        <div key={title}>
          <span>
            <Icon size={16} aria-hidden="true" /> {title}
          </span>
          <b>unknown</b>
          {title === "Hosts" && `${s.meta.up} of ${count(s.meta.all, "metadata node")} reachable`}
        </div>
      ))}
    </div>
  );
}

function Numbers({ s }: { s: Summary }) {
  const { volumes, withoutRecentBackup: due } = s;
  return (
    <div class="numbers">
      <Link to="/hosts">
        <span>
          <Server size={16} aria-hidden="true" /> Hosts
        </span>
        <b class={s.hosts.up < s.hosts.all ? "bad" : ""}>
          {s.hosts.up} of {s.hosts.all} up
        </b>
        {s.meta.up} of {count(s.meta.all, "metadata node")} reachable
      </Link>
      <Link to="/volumes">
        <span>
          <Database size={16} aria-hidden="true" /> Volumes
        </span>
        <b>{volumes.all.toLocaleString("en")}</b>
        {bytes(volumes.logicalBytes)} in all, {volumes.attached.toLocaleString("en")} attached{volumes.degraded > 0 && `, ${volumes.degraded.toLocaleString("en")} degraded`}
        {volumes.unavailable > 0 && `, ${volumes.unavailable.toLocaleString("en")} unavailable`}
      </Link>
      <FreeSpace s={s} />
      <div>
        <span>
          <DatabaseBackup size={16} aria-hidden="true" /> No recent backup
        </span>
        <b class={due.count ? "warning" : ""}>{count(due.count, "volume")}</b>
        {due.count ? <SomeVolumes names={{ ...due, first: due.first.slice(0, 3) }} view="backup" /> : volumes.all > 0 && "Policies have backed up all volumes."}
      </div>
    </div>
  );
}

export function Home() {
  const me = useContext(Who);
  return me?.may.overview ? <Overview /> : <Volumes />;
}

function RecentEvents() {
  const events = useKnown<Event[]>("/events?last=8");
  return (
    <Section title="Recent events" actions={<Link to="/events">All events</Link>}>
      <ul class="line">
        {[...(events.data ?? [])].reverse().map((e) => (
          <li key={e.seq}>
            <time>{moment(e.time)}</time> {e.what} {e.outcome !== "done" && <span class="tag bad">failed</span>} <small>{author(e)}</small>
          </li>
        ))}
      </ul>
    </Section>
  );
}

function Overview() {
  const k = useKnown<Summary>("/overview");
  const v = verdict(k, useNow(1000));
  const s = k.data;
  const Icon = { good: CircleCheck, warning: TriangleAlert, bad: OctagonAlert, unknown: CircleHelp }[v.is];
  return (
    <>
      <div class={`verdict ${v.is}`}>
        <Icon size={32} aria-hidden="true" />
        <div role="status">
          <h1>{v.title}</h1>
          {v.text && <p>{v.text}</p>}
        </div>
        {(k.at > 0 || k.error) && <Age of={{ ...k, at: k.at - (s?.ageMs ?? 0) }} />}
      </div>
      {s && <Problems of={s} />}
      {s && (s.unknown ? <UnknownNumbers s={s} /> : <Numbers s={s} />)}
      {(s || k.error) && (
        <>
          <Rebuilds total={s?.rebuild} />
          <History />
          <RecentEvents />
        </>
      )}
    </>
  );
}
