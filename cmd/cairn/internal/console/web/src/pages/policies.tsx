// Protection policies, with their recovery points and restore drills.
import { CalendarClock, Pause, Pencil, Play, Plus, ShieldCheck } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type ActionOf, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { choice, choicesOf, type Body, type Choice } from "../fields";
import { count, moment, period } from "../format";
import { countsField, countsOf, listField, listOf, tagsField, tagsOf } from "../lists";
import { Ago, Empty, Heading, Labels, timeOf, useNamePrefix, userTags } from "../page";
import { go, to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import type { Policy, RecoveryPoint, Repository, Subject } from "../types";
import { Age, Facts, Link, Section, State, VMLink, VolumeLink } from "../ui";

const [hour, day] = [3600, 86_400];

const keepText = (keep?: Record<string, number>): string => Object.entries(keep ?? {}).map(([tier, n]) => `${tier}=${n}`).join(", ");
const tiers = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

/** A choice among intervals, which includes the present one. */
function interval(name: string, label: string, usual: number[], now: number, more: Partial<Field> = {}): Field {
  const choices = [...new Set([...usual, now])].sort((a, b) => a - b).map((s): Choice => [String(s), s ? period(s) : "Never"]);
  return choice(name, label, choices, { value: String(now), half: true, ...more });
}

function useFields(p?: Policy): Field[] {
  const repositories = useRepositories(false);
  const ofTenant = !!useNamePrefix();
  const usual = useKnown<Repository[]>("/repositories").data?.find((r) => !r.readOnly && (ofTenant || !r.tenant))?.name ?? "";
  const sources = useRepositories(true).map((r): Choice => [r, `Keep standbys from ${r}`]);
  const own = (v: Values): boolean => !v.from;
  const some = (v: Values): boolean => !v.all;
  const backs = (v: Values): boolean => own(v) && !!v.repository;
  return [
    choice("from", "Purpose", [["", "Protect this cluster"], ...sources], { value: p?.from ?? "", when: () => !p && !ofTenant && sources.length > 0 }),
    { name: "all", label: "Protect all volumes and VMs", kind: "check", value: !p || p.all ? "yes" : "" },
    listField("vms", "VMs", p?.vms, { when: some }),
    listField("volumes", "Volumes", p?.volumes, { when: some }),
    tagsField("tags", "Volumes with these tags", Object.entries(p?.tags ?? {}), { when: some }),
    interval("every", "Take snapshots every", [900, hour, 6 * hour, day], p?.everySeconds ?? hour, { when: own }),
    interval("updateEvery", "Update the standbys every", [60, 300, 900, hour, day], p?.everySeconds ?? 60, { when: (v) => !own(v) }),
    countsField("keep", "Snapshots to keep", tiers, p ? p.keep : { hourly: 24 }, { optional: true }),
    choice("repository", "Back up to", [...choicesOf(repositories), ["", "No repository: snapshots only"]], { when: own, value: p ? (p.repository ?? "") : usual }),
    { name: "metadata", label: "Also back up the cluster's metadata", kind: "check", value: p?.metadata ? "yes" : "", hint: "You need it if all metadata nodes are lost. The repository must be encrypted.", when: (v) => backs(v) && !ofTenant },
    interval("backupEvery", "Back up every", [hour, 6 * hour, day, 7 * day], p?.repository ? (p.backupEverySeconds ?? p.everySeconds) : day, { when: backs }),
    interval("drill", "Test a restore every", [0, day, 7 * day, 30 * day], p ? (p.drillEverySeconds ?? 0) : 7 * day, { when: backs }),
    countsField("keepBackups", "Backups to keep", tiers, p?.keepBackups ?? { daily: 7, weekly: 4 }, { when: backs }),
  ];
}

/** The request names only what differs from the dialog's first values, so that other settings stay. */
function requestFor(v: Values, fields: Field[], p?: Policy): Body {
  const given = (...names: string[]): boolean => !p || fields.some((f) => names.includes(f.name) && v[f.name] !== (f.value ?? ""));
  const backups = { backupEverySeconds: Number(v.backupEvery), drillEverySeconds: Number(v.drill), keepBackups: countsOf(v.keepBackups) };
  const some = { vms: listOf(v.vms), volumes: listOf(v.volumes), tags: Object.fromEntries(tagsOf(v.tags)) };
  const named = Object.fromEntries(Object.entries(v.all ? { vms: [], volumes: [], tags: {} } : some).filter(([, list]) => p || Object.keys(list).length));
  const metadata = !!v.metadata && !!v.repository;
  const common = {
    ...(given("all", "vms", "volumes", "tags") && { ...((p || v.all) && { all: !!v.all }), ...named }),
    ...(given("keep") && (p || Object.keys(countsOf(v.keep)).length > 0) && { keep: countsOf(v.keep) }),
  };
  if (v.from) return { ...common, from: v.from, everySeconds: Number(v.updateEvery) };
  return {
    ...(metadata !== !!p?.metadata && { metadata }),
    ...common,
    ...(given("every") && { everySeconds: Number(v.every) }),
    ...(given("repository") && (p || v.repository) && { repository: v.repository }),
    ...(v.repository && given("repository", "backupEvery", "drill", "keepBackups") && backups),
  };
}

export function useRepositories(readOnly?: boolean): string[] {
  return (useKnown<Repository[]>("/repositories").data ?? []).filter((r) => readOnly === undefined || !!r.readOnly === readOnly).map((r) => r.name);
}

const selection = (p: Policy): string[] => [...(p.from ? [`standbys from ${p.from}`] : []), ...(p.all ? ["all volumes and VMs"] : []), ...(p.tenant ? [`tenant ${p.tenant}`] : []), ...(p.vms ?? []), ...(p.volumes ?? []), ...userTags(p.tags), ...(p.metadata ? ["metadata"] : [])];
const protectedCount = (p: Policy): number => p.subjects.filter((s) => s.kind !== "repository").length;
const snapshotsText = (p: Policy): string => (p.keep ? `every ${period(p.everySeconds)}, keeping ${keepText(p.keep)}` : "");
const backupsText = (p: Policy): string => (p.repository ? `every ${period(p.backupEverySeconds ?? p.everySeconds)} to ${p.repository}, keeping ${keepText(p.keepBackups)}` : "");

const columns: Column<Policy>[] = [
  { title: "Name", value: (p) => p.name, cell: (p) => <Link to={to("policies", p.name)}>{p.name}</Link> },
  { title: "State", value: (p) => p.state, cell: (p) => <State is={p.state} /> },
  { title: "Selects", style: "wide minor", value: (p) => selection(p).join(" "), cell: (p) => <Labels of={selection(p).slice(0, 6)} /> },
  { title: "Protected", style: "number", value: protectedCount },
  { title: "Snapshots", style: "wide minor", value: snapshotsText },
  { title: "Backups", style: "wide minor", value: backupsText },
];

export function Policies(): JSX.Element {
  const k = useKnown<Policy[]>("/policies");
  const fields = useFields();
  const taken = (name: string): string => (k.data?.some((p) => p.name === name) ? "A policy of this name exists. Edit it instead." : "");
  const all = (verb: string, button: string, rows: Policy[]): JSX.Element => (
    <Action may={`${verb}Policy`} button={button} title={`${button}: ${rows.length} selected`} each={() => rows.map((p) => ({ label: p.name, path: to("policies", p.name, verb) }))} />
  );
  return (
    <>
      <Heading title="Policies" text="A policy takes snapshots and backups on a schedule, expires old ones, and tests that they restore.">
        <Action
          may="setPolicy"
          primary
          icon={Plus}
          button="Create a policy"
          title="Create a policy"
          fields={[{ name: "name", label: "Name", value: useNamePrefix(), invalid: taken }, ...fields]}
          path={(v) => to("policies", v.name || "NAME")}
          body={(v) => requestFor(v, fields)}
          done={(_, v) => go(to("policies", v.name))}
        />
      </Heading>
      <section>
        <DataTable
          label="Policies"
          known={k}
          columns={columns}
          id={(p) => p.name}
          bulk={(rows) => [all("run", "Run now", rows), all("pause", "Pause", rows), all("resume", "Resume", rows)]}
          empty={
            <Empty icon={CalendarClock} title="Nothing is protected automatically">
              Create a policy. For backups outside the cluster, first add a <Link to="/repositories">repository</Link>.
            </Empty>
          }
        />
      </section>
    </>
  );
}

const SubjectLink = ({ s }: { s: Subject }): JSX.Element => (s.kind === "vm" ? <VMLink name={s.name} /> : s.kind === "volume" ? <VolumeLink name={s.name} /> : <>{s.name}</>);

function Drill({ s }: { s: Subject }): JSX.Element {
  if (s.drillTask) return <State is="running" />;
  if (!s.lastDrill) return <span class="quiet">{s.drillBlocked || "none yet"}</span>;
  return (
    <>
      <State is={s.lastDrill.failed ? "failed" : "passed"} /> <Ago time={s.lastDrill.ended} /> {s.lastDrill.reason}
    </>
  );
}

const subjectColumns: Column<Subject>[] = [
  { title: "Name", value: (s) => s.name, cell: (s) => <SubjectLink s={s} /> },
  { title: "Kind", style: "minor", value: (s) => (s.kind === "vm" ? "VM" : s.kind) },
  { title: "State", value: (s) => s.state, cell: (s) => [<State key="state" is={s.state} />, <small key="why" class="below wide">{s.waiting || s.lastRun?.reason}</small>] },
  { title: "Last snapshot", style: "minor", value: (s) => timeOf(s.snapshot?.created), cell: (s) => <Ago time={s.snapshot?.created} /> },
  { title: "Last backup", value: (s) => timeOf(s.backup?.created), cell: (s) => <Ago time={s.backup?.created} /> },
  { title: "Last drill", style: "wide minor", value: (s) => timeOf(s.lastDrill?.ended), cell: (s) => <Drill s={s} /> },
];

type Point = RecoveryPoint & { of: Subject };

function pointColumns(p: Policy): Column<Point>[] {
  const where = (x: Point): string => (x.kind === "backup" ? to("backups", p.repository ?? "") : to(x.of.kind === "vm" ? "vms" : "volumes", x.of.name));
  return [
    { title: "Created", value: (x) => timeOf(x.created), cell: (x) => moment(x.created) },
    { title: "Of", value: (x) => x.of.name, cell: (x) => <SubjectLink s={x.of} /> },
    { title: "Kind", value: (x) => x.kind },
    { title: "State", value: (x) => x.state, cell: (x) => <State is={x.state} /> },
    { title: "Kept as", style: "minor", value: (x) => x.tiers.join(" "), cell: (x) => <Labels of={x.tiers} /> },
    { title: "Name", style: "minor", value: (x) => x.name, cell: (x) => <Link to={where(x)}>{x.name}</Link> },
  ];
}

export function PolicyPage({ name }: { name: string }): JSX.Element {
  const k = useKnown<Policy>(to("policies", name));
  const p = k.data;
  const fields = useFields(p);
  if (!p) return <Age of={k} />;
  const verb = (v: string, button: string, text: string): ActionOf => ({ may: `${v}Policy`, button, title: `${button}: ${name}`, text, path: () => to("policies", name, v) });
  const points = partOf(k, (all) => all.subjects.flatMap((of) => (of.points ?? []).map((x): Point => ({ ...x, of }))).sort((a, b) => timeOf(b.created) - timeOf(a.created)));
  return (
    <>
      <Heading title={name} parent={["/policies", "Policies"]} badges={[<State key="state" is={p.state} />, <Age key="age" of={k} />]}>
        <Action {...verb("run", "Run now", p.from ? "The standbys are updated at once." : "The policy takes its snapshots and backups at once.")} icon={Play} />
        <Action {...verb("drill", "Test a restore", "The newest backups are read and compared with their snapshots.")} icon={ShieldCheck} disabled={p.repository ? undefined : "The policy makes no backups"} />
        <Action {...(p.paused ? verb("resume", "Resume", "The schedule applies again.") : verb("pause", "Pause", p.from ? "The standbys are not updated." : "No snapshots or backups are made, and none expire."))} icon={p.paused ? Play : Pause} />
        <Action may="setPolicy" icon={Pencil} button="Edit" title={`Edit ${name}`} text="A shorter retention takes effect after a day." fields={fields} path={() => to("policies", name)} body={(v) => requestFor(v, fields, p)} />
        <Action
          may="removePolicy"
          button="Remove"
          danger
          title={`Remove ${name}`}
          text={p.from ? "Its standbys stay, and are no longer updated." : "Its backups stay, and no longer expire."}
          fields={[{ name: "drop", label: "Also delete its snapshots", kind: "check" }]}
          confirm={name}
          method="DELETE"
          path={(v) => to("policies", name) + (v.drop ? "?dropSnapshots=true" : "")}
          done={() => go("/policies")}
        />
      </Heading>
      <section>
        <Facts
          of={[
            ["Selects", <Labels key="selects" of={selection(p)} />],
            ["Snapshots", snapshotsText(p) || "none are kept"],
            ["Backups", backupsText(p) || "none"],
            ["Restore drills", p.drillEverySeconds ? `every ${period(p.drillEverySeconds)}` : "none"],
          ]}
        />
      </section>
      <Section title={`Protects ${count(protectedCount(p), "object")}`}>
        <DataTable label="Protected objects" known={partOf(k, (all) => all.subjects)} columns={subjectColumns} id={(s) => `${s.kind} ${s.name}`} empty={<p class="quiet">The policy selects nothing yet.</p>} />
      </Section>
      <Section title="Recovery points">
        <DataTable label="Recovery points" unsorted known={points} columns={pointColumns(p)} id={(x) => `${x.kind} ${x.name}`} empty={<p class="quiet">The policy has not run yet.</p>} />
      </Section>
    </>
  );
}
