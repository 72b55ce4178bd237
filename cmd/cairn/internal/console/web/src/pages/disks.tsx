// The disks of the hosts. Each holds one store.
import { HardDrive, Plus, Replace } from "lucide-preact";
import type { JSX } from "preact";
import { Action, sizeOf, type ActionOf } from "../action";
import { useKnown, type Known } from "../api";
import { History } from "../chart";
import { choice, choicesOf } from "../fields";
import { bytes, count, span } from "../format";
import { Empty, Heading, Usage } from "../page";
import { Rebuilds } from "../rebuilds";
import { go, to } from "../route";
import { DataTable, type Column } from "../table";
import type { Drive, Host, Savings, Store, StoreDetail } from "../types";
import { Age, Facts, HostLink, Link, State } from "../ui";
import { diskFields, diskIsChosen, diskRequest } from "./disk-choice";

const short = (id: string): string => id.slice(0, 8);

const ratioOf = (s: Store): number => (s.savedBytes ? s.liveBytes / (s.liveBytes - s.savedBytes) : 1);

/** What compression does for the cluster, counting all replicas. */
export function savingsText(c: Savings): string {
  const saves = `Compression of ${c.ratio.toFixed(2)} : 1 saves ${bytes(c.savedBytes)} on the disks`;
  return c.missingBytes ? `${saves}; without it, they would lack ${bytes(c.missingBytes)}.` : `${saves}.`;
}

/** The name of a disk in a list: the last part of its path. */
const nameOf = (s: { id: string; path: string }): string => s.path.split("/").pop() || `store ${short(s.id)}`;

export const replaceDisk = (id: string): ActionOf => ({
  may: "replaceStore",
  icon: Replace,
  button: "Replace",
  title: `Replace the disk of store ${short(id)}`,
  text: "Install an empty disk in the same host. The replicas move to it while the volumes stay online. Leave a working disk in place until the task says that it is safe to remove.",
  fields: diskFields(id),
  ready: diskIsChosen,
  path: () => to("stores", short(id), "replace"),
  body: diskRequest,
});

export function AddDisk({ hosts }: { hosts: string[] }): JSX.Element {
  return (
    <Action
      may="addStore"
      primary
      icon={Plus}
      button="Add a disk"
      title="Add a disk"
      text="The host adds the disk to its configuration, and uses it without a restart."
      fields={[choice("host", "Host", choicesOf(hosts)), ...diskFields(), choice("class", "Class", [["", "Fast"], ["slow", "Slow, for cold data"]])]}
      ready={diskIsChosen}
      disabled={hosts.length ? undefined : "No host is up"}
      path={(v) => to("hosts", v.host, "stores")}
      body={(v) => ({ ...diskRequest(v), class: v.class })}
    />
  );
}

function DrainOrRemove({ s }: { s: Store | StoreDetail }): JSX.Element {
  const at = (...more: string[]): string => to("stores", short(s.id), ...more);
  if (!s.retired)
    return <Action may="retireStore" button="Drain" title={`Drain ${nameOf(s)} on ${s.host}`} text="This retires its store. The replicas move to other disks while the volumes stay online. Those that fit nowhere else stay until you add a disk." path={() => at("retire")} />;
  return (
    <>
      <Action may="resumeStore" button="Resume" title={`Resume ${nameOf(s)} on ${s.host}`} text="The disk receives new data again." path={() => at("resume")} />
      <Action may="removeStore" button="Remove" danger title={`Remove ${nameOf(s)} on ${s.host} (store ${short(s.id)})`} text="The disk must hold no replicas. It is not erased." confirm={short(s.id)} method="DELETE" path={() => at()} done={() => go("/disks")} />
    </>
  );
}

const stateOf = (s: Store | StoreDetail): string => s.state.split(":")[0] + (s.retired ? ", draining" : "");

/** Whether a disk's usage is current. A disk that is offline has none, or an old one. */
export const isMeasured = (s: Store | StoreDetail): boolean => !/^(down|not reached|failed|hung)/.test(s.state);

/** The space in use on some disks. */
export function DiskUsage({ of }: { of: (Store | StoreDetail)[] }): JSX.Element {
  const sum = (field: "usedBytes" | "capacityBytes"): number => of.reduce((n, s) => n + s[field], 0);
  return of.every(isMeasured) ? <Usage used={sum("usedBytes")} of={sum("capacityBytes")} /> : <span class="quiet">unknown</span>;
}

const driveStates = ["failing", "warning", "ok"];
const healthOf = (s: Store): string => driveStates.find((state) => s.drives?.some((d) => d.state === state)) ?? "";

const columns: Column<Store>[] = [
  {
    title: "Disk",
    value: (s) => `${s.host} ${s.path} ${s.id}`,
    cell: (s) => (
      <>
        <Link to={to("disks", s.id)}>{nameOf(s)}</Link> <small>{short(s.id)}</small>
        <small class="below" title={s.path}>
          {s.path}
        </small>
      </>
    ),
  },
  { title: "Host", value: (s) => s.host, cell: (s) => <HostLink name={s.host} /> },
  { title: "State", value: stateOf, cell: (s) => <State is={stateOf(s)} /> },
  {
    title: "Model and serial",
    style: "minor",
    value: (s) => `${s.model} ${s.serial}`,
    cell: (s) => (
      <>
        {s.model || <span class="quiet">unknown</span>}
        <small class="below">{s.serial}</small>
      </>
    ),
  },
  { title: "SMART", style: "minor", value: healthOf, cell: (s) => (healthOf(s) ? <State is={healthOf(s)} /> : <span class="quiet">no data</span>) },
  { title: "Used", style: "minor", value: (s) => s.usedBytes / (s.capacityBytes || 1), cell: (s) => <DiskUsage of={[s]} /> },
  { title: "Compression", style: "number minor", value: ratioOf, cell: (s) => (s.savedBytes ? `${ratioOf(s).toFixed(2)} : 1` : "–") },
  { title: "Class", style: "minor", value: (s) => s.class },
  {
    title: "",
    cell: (s) => (
      <>
        <Action {...replaceDisk(s.id)} icon={undefined} />
        <DrainOrRemove s={s} />
      </>
    ),
  },
];

export function DiskTable({ known, ofHost }: { known: Known<Store[]>; ofHost?: boolean }): JSX.Element {
  const scrub = (rows: Store[]): JSX.Element => (
    <Action may="scrubStore" button="Scrub" title={`Scrub ${count(rows.length, "disk")}`} text="All data is read and verified in the background, and damage is repaired." each={() => rows.map((s) => ({ label: nameOf(s), path: to("stores", short(s.id), "scrub") }))} />
  );
  return (
    <DataTable
      label="Disks"
      known={known}
      plain={ofHost}
      columns={columns.filter((c) => !ofHost || c.title !== "Host")}
      id={(s) => s.id}
      views={[{ id: "trouble", title: "Need attention", has: (s) => s.state !== "ok" || s.retired || /failing|warning/.test(healthOf(s)) }]}
      bulk={ofHost ? undefined : scrub}
      empty={<Empty icon={HardDrive} title="No disks yet">Add a disk, and the host stores replicas on it.</Empty>}
    />
  );
}

export function Disks(): JSX.Element {
  const hosts = useKnown<Host[]>("/hosts").data ?? [];
  return (
    <>
      <Heading title="Disks" text="Each disk holds one store of replicas.">
        <AddDisk hosts={hosts.filter((h) => h.up).map((h) => h.name)} />
      </Heading>
      <section>
        <DiskTable known={useKnown<Store[]>("/stores")} />
      </section>
    </>
  );
}

function DriveHealth({ d }: { d: Drive }): JSX.Element {
  const figures = [d.why, d.temperatureCelsius && `${d.temperatureCelsius} °C`, d.wearPercent !== undefined && `${d.wearPercent} % worn`, d.powerOnHours && count(d.powerOnHours, "hour"), d.mediaErrors && count(d.mediaErrors, "media error")];
  return (
    <div>
      <State is={d.state} /> {[d.device, ...figures].filter(Boolean).join(", ")}
    </div>
  );
}

function scrubText({ scrub }: StoreDetail): string {
  const last = scrub.ageSeconds < 0 ? "never" : `${span(scrub.ageSeconds * 1000)} ago`;
  return scrub.running ? `${last}; a scrub is at ${Math.round(scrub.percent)} %` : last;
}

export function DiskPage({ name }: { name: string }): JSX.Element {
  const k = useKnown<StoreDetail>(to("stores", name));
  const s = k.data;
  if (!s) return <Age of={k} />;
  return (
    <>
      <Heading title={`${nameOf(s)} on ${s.host}`} parent={["/disks", "Disks"]} badges={[<State key="state" is={stateOf(s)} />, <Age key="age" of={k} />]}>
        <Action {...replaceDisk(s.id)} done={() => go("/disks")} />
        <DrainOrRemove s={s} />
        <Action may="scrubStore" button="Scrub" title={`Scrub ${nameOf(s)}`} text="All data is read and verified in the background, and damage is repaired." path={() => to("stores", short(s.id), "scrub")} />
        <Action
          may="growStore"
          button="Grow"
          title={`Grow ${nameOf(s)}`}
          text={s.kind === "device" ? "Enlarge the device first. The store then grows to fill it." : `The file has ${bytes(s.sizeBytes)}.`}
          disabled={s.kind ? undefined : "The disk is offline"}
          fields={s.kind === "device" ? [] : [{ name: "size", label: "New size", kind: "size", value: `${Math.floor(s.sizeBytes / 2 ** 30) + 1} GiB`, leastBytes: s.sizeBytes }]}
          path={() => to("stores", short(s.id), "grow")}
          body={(v) => (v.size ? { sizeBytes: sizeOf(v.size) } : {})}
        />
      </Heading>
      <section>
        <Facts
          of={[
            ["Host", <HostLink key="host" name={s.host} />],
            ["Path", `${s.path || "unknown"}${s.kind && ` (${s.kind})`}`],
            ["State", s.state],
            ["Model", s.model || "unknown"],
            ["Serial number", s.serial || "unknown"],
            ["SMART", s.drives?.map((d) => <DriveHealth key={d.device} d={d} />) ?? (s.kind ? "no data; the host needs smartctl" : "unknown")],
            ["Used", <DiskUsage key="used" of={[s]} />],
            ["Replicas of", count(s.copiesLeft, "volume")],
            ["Last verified", s.kind ? scrubText(s) : "unknown"],
            ["Damaged blocks", s.kind ? s.badBlockCount : "unknown"],
            ["Store ID", <code key="id">{s.id}</code>],
          ]}
        />
      </section>
      <History store={s.id} />
      <Rebuilds host={s.host} />
    </>
  );
}
