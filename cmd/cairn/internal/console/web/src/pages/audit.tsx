// The audit log of the node that serves the console.
import { ScrollText, Search } from "lucide-preact";
import type { JSX } from "preact";
import { useContext, useState } from "preact/hooks";
import { useKnown } from "../api";
import { moment } from "../format";
import { Empty, Heading, timeOf } from "../page";
import { DataTable, type Column } from "../table";
import type { AuditEntry } from "../types";
import { Who } from "../who";

const lines = 1000;

const columns: Column<AuditEntry>[] = [
  { title: "Time", style: "minor", value: (e) => timeOf(e.time), cell: (e) => <time dateTime={e.time}>{moment(e.time)}</time> },
  { title: "Caller", value: (e) => e.for || e.who || "unknown" },
  { title: "Request", style: "wide", value: (e) => e.ask + (e.repeats ? ` (${e.repeats} times)` : "") },
  { title: "Objects", style: "wide minor", value: (e) => e.of ?? "" },
  { title: "From", style: "minor", value: (e) => e.client || e.from || e.process || "" },
  { title: "Outcome", value: (e) => e.outcome, cell: (e) => (/^(done|started)$/.test(e.outcome) ? e.outcome : <div class="wide bad">{e.outcome.replace(/^rpc error: .*? desc = /, "")}</div>) },
];

export function Audit(): JSX.Element {
  const [search, setSearch] = useState("");
  const [reads, setReads] = useState(false);
  const k = useKnown<AuditEntry[]>(`/audit?${new URLSearchParams({ search, reads: String(reads), last: String(lines) })}`);
  return (
    <>
      <Heading title="Audit log" text={`The latest requests that ${useContext(Who)?.node} has received. Each node and host keeps its own log, and the cluster's commands are in that of the leader.`} />
      <section>
        <div class="toolbar">
          <label class="filter">
            <Search size={16} aria-hidden="true" />
            <input type="search" aria-label="Search the audit log" placeholder="Search, then Enter" onChange={(e) => setSearch(e.currentTarget.value)} />
          </label>
          <button type="button" class="chip" aria-pressed={reads} onClick={() => setReads(!reads)}>
            Include reads
          </button>
        </div>
        <DataTable label="Audit log" plain unsorted known={k} columns={columns} id={(e) => e.before + e.time} empty={<Empty icon={ScrollText} title="No matching requests" />} />
      </section>
    </>
  );
}
