// The standbys of another cluster's volumes and VMs.
import { LifeBuoy } from "lucide-preact";
import type { JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { count, moment, span } from "../format";
import { Empty, Heading } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { Standby } from "../types";
import { Link, State, VMLink, VolumeLink } from "../ui";

const isActive = (s: Standby): boolean => s.state === "active" || s.state === "split-brain";
const stateOf = (s: Standby): string => (s.state === "following" && s.overdue ? "overdue" : s.state === "active" && s.unprotected ? "active, not backed up" : s.state);
const ageOf = (s: Standby): string => (s.point ? span(s.point.ageSeconds * 1000) : "no data");

function Promote({ rows }: { rows: Standby[] }): JSX.Element {
  const oldest = rows.reduce((most, s) => Math.max(most, s.point?.ageSeconds ?? 0), 0);
  const what = rows.length === 1 ? rows[0].name : count(rows.length, "standby");
  const common = { may: "promoteStandbys", path: (): string => "/standbys/promote", disabled: rows.some(isActive) ? "Already active in this cluster" : undefined };
  const names = rows.map((s) => s.id);
  return (
    <>
      <Action {...common} button="Promote" title={`Promote ${what}`} text="This completes a planned move, and loses nothing. First run cairn standby demote in the other cluster." body={() => ({ names })} />
      <Action
        {...common}
        danger
        button="Fail over"
        title={`Promote ${what} by force`}
        text={`Up to ${span(oldest * 1000)} of changes are missing here. This does not stop the other site: isolate it first, or both may run the same VMs.`}
        confirm={what}
        body={() => ({ names, force: true })}
      />
    </>
  );
}

function Buttons({ s }: { s: Standby }): JSX.Element {
  return (
    <>
      <Promote rows={[s]} />
      <Action may="removeStandby" button="Remove" danger title={`Remove ${s.name}`} text="Its volumes and recovery points in this cluster are deleted." confirm={s.name} method="DELETE" path={() => to("standbys", s.id)} />
    </>
  );
}

const columns: Column<Standby>[] = [
  { title: "Name", value: (s) => s.name, cell: (s) => (s.state === "pending" ? s.name : s.kind === "vm" ? <VMLink name={s.name} /> : <VolumeLink name={s.name} />) },
  { title: "Kind", style: "minor", value: (s) => (s.kind === "vm" ? "VM" : s.kind) },
  { title: "State", value: stateOf, cell: (s) => [<State key="state" is={stateOf(s)} />, <small key="why" class="below wide">{s.rivalCluster ? `also active in cluster ${s.rivalCluster}` : s.problem}</small>] },
  { title: "Data age", value: (s) => s.point?.ageSeconds ?? Infinity, cell: (s) => !isActive(s) && <span title={s.point && moment(s.point.created)}>{ageOf(s)}</span> },
  { title: "Policy", style: "minor", value: (s) => s.policy ?? "", cell: (s) => s.policy && <Link to={to("policies", s.policy)}>{s.policy}</Link> },
  { title: "", cell: (s) => !isActive(s) && <Buttons s={s} /> },
];

export function Standbys(): JSX.Element {
  return (
    <>
      <Heading title="Standbys" text="Standbys follow another cluster's backups. Their age counts from that cluster's snapshot, and is what a failover would lose." />
      <section>
        <DataTable
          label="Standbys"
          known={useKnown<Standby[]>("/standbys")}
          columns={columns}
          id={(s) => s.id}
          bulk={(rows) => <Promote rows={rows} />}
          empty={
            <Empty icon={LifeBuoy} title="No standbys">
              Add the other cluster's <Link to="/repositories">repository</Link> as read-only, and create a <Link to="/policies">policy</Link> that follows it.
            </Empty>
          }
        />
      </section>
    </>
  );
}
