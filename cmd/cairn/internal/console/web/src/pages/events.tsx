import { useContext, useState } from "preact/hooks";
import { useKnown } from "../api";
import { moment, span } from "../format";
import { Heading } from "../page";
import { DataTable, partOf, type Column } from "../table";
import type { Event, Incident } from "../types";
import { Section, State } from "../ui";
import { Who } from "../who";

/** A host's absence as a line: the cause, and what came of it. */
export function IncidentItem({ i, open }: { i: Incident; open?: boolean }) {
  const began = new Date(i.began).getTime();
  return (
    <details class="incident" open={open}>
      <summary>
        <State is={i.ended ? "resolved" : "down"} /> <b>{i.host}</b> {i.ended ? `was down for ${span(i.tookMs)} from` : "has been down since"} {moment(i.began)}
      </summary>
      <ol class="snapshots">
        {i.events.map((e, n) => {
          const s = Math.round((new Date(e.time).getTime() - began) / 1000);
          return (
            <li key={n}>
              <time>{s === 0 ? "0 s" : `${s > 0 ? "+" : "−"}${Math.abs(s)} s`}</time>
              <div>
                {e.what} <small>{e.who}</small>
              </div>
            </li>
          );
        })}
      </ol>
    </details>
  );
}

function Incidents() {
  const k = useKnown<Incident[]>("/incidents");
  if (!k.data?.length) return null;
  return (
    <Section title="Host outages">
      {k.data.slice(0, 20).map((i, n) => (
        <IncidentItem key={i.host + i.began} i={i} open={n === 0} />
      ))}
    </Section>
  );
}

/** The user of an event, with the host that acted for that user. */
export const author = (e: Event): string => (e.via ? `${e.who} (via ${e.via})` : e.who);

const columns: Column<Event>[] = [
  { title: "Time", value: (e) => e.seq, cell: (e) => <time dateTime={e.time}>{moment(e.time)}</time> },
  { title: "Event", style: "wide", value: (e) => e.what },
  { title: "User", style: "minor", value: author },
  { title: "Outcome", value: (e) => e.outcome, cell: (e) => (e.outcome === "done" ? e.outcome : <div class="wide bad">{e.outcome}</div>) },
];

export function Events() {
  const me = useContext(Who);
  const [last, setLast] = useState(1000);
  const k = useKnown<Event[]>(`/events?last=${last}`);
  return (
    <>
      <Heading title="Events">
        {(k.data?.length ?? 0) === last && (
          <button type="button" onClick={() => setLast(last * 5)}>
            Load older events
          </button>
        )}
      </Heading>
      {me?.may.incidents && <Incidents />}
      <section>
        <DataTable label="Events" unsorted known={partOf(k, (all) => [...all].reverse())} columns={columns} id={(e) => String(e.seq)} views={[{ id: "failed", title: "Failed", has: (e) => e.outcome !== "done" }]} empty={<p class="quiet">No events yet.</p>} />
      </section>
    </>
  );
}
