// The audit logs of all metadata nodes.
import { ScrollText, Search } from "lucide-preact";
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { get, type Known, type Refused } from "../api";
import { moment } from "../format";
import { Empty, Heading, timeOf } from "../page";
import { DataTable, partOf, type Column } from "../table";
import type { AuditLine, AuditResult } from "../types";
import { Trouble } from "../ui";

const lines = 1000;

const columns: Column<AuditLine>[] = [
  { title: "Time", style: "minor", value: (e) => timeOf(e.time), cell: (e) => <time dateTime={e.time}>{moment(e.time)}</time> },
  { title: "User", value: (e) => (e.for ? `${e.for} (via ${e.who || "unknown"})` : e.who || "unknown") },
  { title: "Request", style: "wide", value: (e) => e.ask + (e.repeats ? ` (${e.repeats} times)` : "") },
  { title: "Details", style: "wide", value: (e) => [e.event, e.of, e.with].filter(Boolean).join(" · ") },
  { title: "From", style: "minor", value: (e) => e.client || e.from || e.process || "" },
  { title: "Node", style: "minor", value: (e) => e.node },
  { title: "Outcome", value: (e) => e.outcome, cell: (e) => (/^(done|started)$/.test(e.outcome) ? e.outcome : <div class="wide bad">{e.outcome.replace(/^rpc error: .*? desc = /, "")}</div>) },
];

interface Query {
  search: string;
  reads: boolean;
  machines: boolean;
  until: string;
}

/** Searches once for each query. Every node reads much of its log for it, so it is not repeated automatically. */
function useSearch(query: Query): Known<AuditResult> {
  const [known, setKnown] = useState<Known<AuditResult>>({ at: 0 });
  useEffect(() => {
    let current = true;
    setKnown({ at: 0 });
    get<AuditResult>(`/audit/search?${new URLSearchParams({ ...query, reads: String(query.reads), machines: String(query.machines), last: String(lines) })}`).then(
      (data) => current && setKnown({ data, at: Date.now() }),
      (error: Refused) => current && setKnown({ error, at: 0 }),
    );
    return () => {
      current = false;
    };
  }, [query]);
  return known;
}

export function Audit(): JSX.Element {
  const [query, setQuery] = useState<Query>({ search: "", reads: false, machines: false, until: "" });
  const change = (to: Partial<Query>): void => setQuery({ ...query, until: "", ...to });
  const k = useSearch(query);
  const next = k.data?.nextUntil;
  return (
    <>
      <Heading title="Audit log" text={`The requests that the metadata nodes have received${query.until && ` before ${moment(query.until)}`}, newest first.`}>
        {next && (
          <button type="button" onClick={() => change({ until: next })}>
            Search older lines
          </button>
        )}
        <button type="button" onClick={() => change({})}>
          Show the latest
        </button>
      </Heading>
      {k.data?.missing.map((n) => <Trouble key={n.node} text={`Metadata node ${n.node} was not searched, because ${n.reason}`} />)}
      <section>
        <div class="toolbar">
          <label class="filter">
            <Search size={16} aria-hidden="true" />
            <input type="search" aria-label="Search the audit log" placeholder="Search, then Enter" onChange={(e) => change({ search: e.currentTarget.value })} />
          </label>
          <button type="button" class="chip" aria-pressed={query.reads} onClick={() => change({ reads: !query.reads })}>
            Include reads
          </button>
          <button type="button" class="chip" aria-pressed={query.machines} onClick={() => change({ machines: !query.machines })}>
            Include machines
          </button>
        </div>
        <DataTable label="Audit log" plain unsorted known={partOf(k, (r) => r.lines)} columns={columns} id={(e) => e.node + e.before + e.time} empty={<Empty icon={ScrollText} title={next ? `No matching requests since ${moment(next)}` : "No matching requests"} />} />
      </section>
    </>
  );
}
