// A volume: how it is, where its copies are, its snapshots, its speed, and what can be done.
import { Camera, DatabaseBackup, Expand, Settings2, Trash2 } from "lucide-preact";
import { useContext, useState } from "preact/hooks";
import { Action, sizeOf, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { newestFirst } from "../backup-list";
import { History } from "../chart";
import { Chunks } from "../chunks";
import { changed, choicesOf, decryptField, decryption, limit, sizeLimit } from "../fields";
import { bytes, micros, moment, outlook } from "../format";
import { tagsField, tagsOf } from "../lists";
import { Heading, Labels, userPairs, userTags } from "../page";
import { go, to } from "../route";
import type { Backup, Host, SlowRequest, Snapshot, Store, VM, Volume, VolumeStats } from "../types";
import { Age, Command, Facts, HostLink, Link, Section, State, Table, usePaged, VolumeLink } from "../ui";
import { Who } from "../who";
import { Restore } from "./backups";
import { useRepositories } from "./policies";
import { recoverVolume } from "./volume-recover";
import { tagChange, useTenantField } from "./volumes";

function Settings({ v }: { v: Volume }) {
  const own = userPairs(v.tags);
  const fields: Field[] = [
    { ...useTenantField(), value: v.tenant ?? "" },
    limit("iopsMax", "IOPS limit", v.qos?.iopsMax),
    sizeLimit("bytesPerSecondMax", "Throughput limit, per second", v.qos?.bytesPerSecondMax),
    limit("iopsMin", "IOPS reservation", v.qos?.iopsMin),
    sizeLimit("bytesPerSecondMin", "Throughput reservation, per second", v.qos?.bytesPerSecondMin),
  ];
  const body = (x: Values) => {
    const [before, now] = [new Map(own), new Map(tagsOf(x.tags))];
    return { ...changed(fields, x), ...tagChange([...now].filter(([name, value]) => before.get(name) !== value), [...before.keys()].filter((name) => !now.has(name))) };
  };
  return <Action may="setVolume" icon={Settings2} button="Settings" title={`Settings of ${v.name}`} text="Limits apply within seconds. Leave a field empty for none." fields={[tagsField("tags", "Tags", own), ...fields]} path={() => to("volumes", v.name)} body={body} />;
}

function Actions({ v }: { v: Volume }) {
  const at = (...more: string[]) => to("volumes", v.name, ...more);
  const me = useContext(Who);
  const hosts = useKnown<Host[]>(me?.may.status ? "/hosts" : null);
  const choices: [string, string][] = [["", "Automatic"], ...(hosts.data ?? []).filter((h) => h.up).map((h): [string, string] => [h.name, h.name])];
  return (
    <>
      {v.health === "unavailable" && <Action key="recover" {...recoverVolume(v.name)} />}
      {v.attachedOn ? (
        <Action
          may="detachVolume"
          button="Detach"
          title={`Detach ${v.name}`}
          text="All writes are flushed first. A volume that a client is using stays attached."
          fields={[{ name: "force", label: "Detach even if a client is connected", kind: "check", hint: "Unacknowledged writes may be lost." }]}
          path={() => at("detach")}
          body={(x) => ({ force: !!x.force })}
        />
      ) : (
        <Action
          may="attachVolume"
          button="Attach"
          title={`Attach ${v.name}`}
          text="One host serves the volume to QEMU and other local clients. VMs attach their volumes automatically."
          fields={me?.tenant ? [] : [{ name: "host", label: "Host", kind: "choice", value: "", choices }]}
          path={() => at("attach")}
          body={(x) => (x.host ? { host: x.host } : {})}
        />
      )}
      {!v.attachedOn && <GiveToVM v={v} />}
      <Action may="takeSnapshot" icon={Camera} button="Take a snapshot" title={`Take a snapshot of ${v.name}`} text="The volume stays online, and no data is copied." fields={[{ name: "name", label: "Name", optional: true, hint: "Default: the current time" }]} path={() => "/snapshots"} body={(x) => ({ volumes: [v.name], ...(x.name && { name: x.name }) })} />
      <Action
        may="resizeVolume"
        icon={Expand}
        button="Grow"
        title={`Grow ${v.name}`}
        text={`The current size is ${bytes(v.sizeBytes)}. A running VM sees the new size immediately; you then need to grow the file system in the guest.`}
        fields={[{ name: "size", label: "New size", kind: "size", value: `${Math.floor(v.sizeBytes / 2 ** 30) + 1} GiB`, leastBytes: v.sizeBytes }]}
        path={() => at("resize")}
        body={(x) => ({ sizeBytes: sizeOf(x.size), growOnly: true })}
      />
      <Action may="setReplicas" button="Replicas" title={`Replicas of ${v.name}`} text="Replicas are added or removed while the volume stays online." fields={[{ name: "n", label: "Replicas", kind: "choice", value: String(v.replicas), choices: ["1", "2", "3", "4", "5"].map((n) => [n, n]) }]} path={() => at("replicas")} body={(x) => ({ replicas: Number(x.n) })} />
      <Settings v={v} />
      <Action may="renameVolume" button="Rename" title={`Rename ${v.name}`} fields={[{ name: "name", label: "New name", value: v.name }]} ready={(x) => x.name !== v.name} disabled={v.attachedOn ? "The volume is attached; detach it first" : undefined} path={() => at("rename")} body={(x) => ({ name: x.name })} done={(_, x) => go(to("volumes", x.name))} />
      <Action may="removeVolume" icon={Trash2} button="Remove" danger title={`Remove ${v.name}`} text="You can undelete the volume from the Removed page for 24 hours." confirm={v.name} disabled={v.attachedOn ? "The volume is attached; detach it first" : undefined} method="DELETE" path={() => at()} done={() => go("/removed")} />
    </>
  );
}

const Shrunk = ({ v, from }: { v: Volume; from: number }) => (
  <span class="disk">
    from {bytes(from)}
    {v.undoUntil && `; the rest is kept until ${moment(v.undoUntil)}`}
    <Action may="undoShrink" button="Undo the shrink" title={`Undo the shrink of ${v.name}`} text={`The volume returns to ${bytes(from)}, with the data that was cut off.`} path={() => to("volumes", v.name, "undo-shrink")} />
  </span>
);

const Cloned = ({ v }: { v: Volume }) => (
  <span class="disk">
    depends on its parent snapshot
    <Action
      may="flattenVolume"
      button="Flatten"
      title={`Flatten ${v.name}`}
      text="The data that the clone still reads from its parent is copied, which needs space. The volume stays online. Delete its own snapshots first."
      fields={[{ name: "drop", label: "Delete the snapshots that backups, policies and rollbacks own", kind: "check", hint: "The next backup then reads the whole volume." }]}
      path={() => to("volumes", v.name, "flatten")}
      body={(x) => ({ dropSnapshots: !!x.drop })}
    />
  </span>
);

function GiveToVM({ v }: { v: Volume }) {
  const vms = useKnown<VM[]>("/vms");
  const all = vms.data ?? [];
  if (!all.length) return null;
  return <Action may="addDisk" button="Attach to VM" title={`Attach ${v.name} to a VM`} text="A running guest sees the disk immediately." fields={[{ name: "vm", label: "VM", kind: "choice", value: all[0].name, choices: all.map((m) => [m.name, m.name]) }]} path={(x) => to("vms", x.vm, "disks")} body={() => ({ volume: v.name })} />;
}

function Copies({ v }: { v: Volume }) {
  const disks = useKnown<Store[]>(useContext(Who)?.may.stores ? "/stores" : null).data;
  return (
    <Section title="Replicas">
      {v.members.length === 0 ? (
        <p class="quiet">No replicas yet: nothing has been written to this volume.</p>
      ) : (
        <Table label="Replicas" head={["Host", "Disk", "State", "Out of sync since", "Stored", "Resynced"]}>
          {v.members.map((m) => (
            <tr key={m.store}>
              <td>
                <HostLink name={m.host} />
              </td>
              <td>{disks ? <Link to={to("disks", m.store)}>{disks.find((d) => d.id === m.store)?.path.split("/").pop() || m.store.slice(0, 8)}</Link> : m.store.slice(0, 8)}</td>
              <td>
                <State is={m.state} />
              </td>
              <td>{m.outSince ? moment(m.outSince) : ""}</td>
              <td>{m.liveBytes ? bytes(m.liveBytes) : "–"}</td>
              <td>{m.state === "joining" ? `${m.caughtUpPercent ?? 0} %, ${outlook(m.leftBytes ?? 0, m.bytesPerSecond ?? 0, m.leftMs ?? 0)}` : m.joinedBytes ? bytes(m.joinedBytes) : "–"}</td>
            </tr>
          ))}
        </Table>
      )}
    </Section>
  );
}

function SnapshotItem({ v, s, base }: { v: Volume; s: Snapshot; base: boolean }) {
  const at = (...more: string[]) => to("volumes", v.name, "snapshots", s.name, ...more);
  return (
    <li>
      <div>
        <time>{moment(s.created)}</time> <span class="tag">snapshot</span> <b>{s.name}</b> {base && <small>base of the next incremental backup</small>}
        {s.clones.length > 0 && (
          <small>
            {" "}
            clones:{" "}
            {s.clones.map((c) => (
              <VolumeLink name={c} />
            ))}
          </small>
        )}
      </div>
      <div class="actions">
        <Action may="cloneVolume" button="Clone" title={`Clone ${v.name}@${s.name}`} text="The clone starts with the contents of the snapshot. The original volume is not changed." fields={[{ name: "name", label: "Name of the new volume", value: `${v.name}-${s.name}` }]} path={() => at("clone")} body={(x) => ({ name: x.name })} done={(_, x) => go(to("volumes", x.name))} />
        <Action
          may="rollbackVolume"
          button="Roll back"
          danger
          title={`Roll ${v.name} back to ${s.name}`}
          text="The volume loses what was written since this snapshot. For 24 hours, the command line can undo that."
          confirm={v.name}
          disabled={v.attachedOn ? "The volume is attached; detach it first, or clone the snapshot" : undefined}
          path={() => at("rollback")}
        />
        <Action may="removeSnapshot" button="Delete" danger title={`Delete ${v.name}@${s.name}`} text="This cannot be undone. The snapshot's space is freed." confirm={s.name} disabled={s.clones.length ? "Clones depend on this snapshot" : undefined} method="DELETE" path={() => at()} />
      </div>
    </li>
  );
}

const BackupItem = ({ v, b, repository }: { v: Volume; b: Backup; repository?: string }) => (
  <li>
    <div>
      <time>{b.created ? moment(b.created) : b.id}</time> <span class={`tag ${b.state === "complete" ? "good" : "warning"}`}>backup</span> <small>{b.state === "complete" ? `${bytes(b.writtenBytes)} written` : b.damaged ? "damaged" : "interrupted or in progress"}</small>
    </div>
    <div class="actions">
      <Restore b={b} encrypted={!!v.encryptedWith} repository={repository} />
    </div>
  </li>
);

/** Snapshots and backups on one line, the newest first. */
function Past({ v }: { v: Volume }) {
  const where = useContext(Who)?.backups;
  const of = `?volume=${encodeURIComponent(v.name)}`;
  const snapshots = useKnown<Snapshot[]>(`/snapshots${of}`);
  const repositories = [...useRepositories(false), ...useRepositories(true)];
  const places: [string, string][] = [...choicesOf(repositories), ...(where ? [["", `${where} (this node)`] as [string, string]] : [])];
  const [picked, pick] = useState<string | null>(null);
  const repository = picked ?? places[0]?.[0];
  const backups = useKnown<Backup[]>(repository ? to("repositories", repository, "backups") + of : places.length ? `/backups${of}` : null);
  const all = [
    ...(snapshots.data ?? []).map((s) => ({ at: Date.parse(s.created), item: <SnapshotItem key={s.layer} v={v} s={s} base={!!backups.data?.some((b) => b.snapshot === s.name)} /> })),
    ...newestFirst(backups.data ?? [], () => v.name).reverse().map(({ b, at }) => ({ at, item: <BackupItem key={`${b.id} ${b.complete}`} v={v} b={b} repository={repository || undefined} /> })),
  ];
  const [shown, more] = usePaged(all.reverse().sort((a, b) => b.at - a.at), 10);
  return (
    <Section
      title="Snapshots and backups"
      actions={
        <>
          {places.length > 1 && (
            <select aria-label="Repository" value={repository} onChange={(e) => pick(e.currentTarget.value)}>
              {places.map(([value, text]) => (
                <option value={value}>{text}</option>
              ))}
            </select>
          )}
          {places.length > 0 && (
            <Action
              may={repository ? "backUpToRepository" : "backupVolume"}
              icon={DatabaseBackup}
              button="Back up"
              title={`Back up ${v.name}`}
              text={`Changes since the last backup are copied to ${repository || where}. The volume stays online.`}
              path={() => (repository ? to("repositories", repository, "backups") : to("volumes", v.name, "backups"))}
              fields={v.encryptedWith || v.requiredKeys?.length ? [decryptField] : []}
              body={(x) => ({ ...(repository && { volumes: [v.name] }), ...decryption(x) })}
            />
          )}
        </>
      }
    >
      {backups.error && <Age of={backups} />}
      {snapshots.data && all.length === 0 && <p class="quiet">No snapshots or backups yet.</p>}
      <ol class="snapshots">{shown.map((x) => x.item)}</ol>
      {more}
      {!places.length && (
        <p class="quiet">
          Snapshots do not survive the loss of the cluster. To keep a backup outside it, add a <Link to="/repositories">repository</Link>.
        </p>
      )}
    </Section>
  );
}

function Speed({ v }: { v: Volume }) {
  const stats = useKnown<VolumeStats>(`${to("volumes", v.name)}/stats`);
  const slow = useKnown<SlowRequest[]>(`${to("volumes", v.name)}/why`);
  const ops = (stats.data?.ops ?? []).filter((o) => o.done > 0);
  return (
    <Section title="Requests" actions={<Age of={stats} />}>
      {stats.data && ops.length === 0 && <p class="quiet">No reads or writes since the volume was attached.</p>}
      {ops.length > 0 && (
        <Table label="Requests since the volume was attached" head={["Request", "Completed", "Failed", "Data", "Median latency", "99th percentile", "Maximum"]}>
          {ops.map((o) => (
            <tr key={o.op}>
              <td>{o.op}</td>
              <td>{o.done.toLocaleString("en")}</td>
              <td class={o.failed ? "bad" : ""}>{o.failed}</td>
              <td>{bytes(o.bytes)}</td>
              <td>{micros(o.p50Us)}</td>
              <td>{micros(o.p99Us)}</td>
              <td>{micros(o.maxUs)}</td>
            </tr>
          ))}
        </Table>
      )}
      {!!slow.data?.length && (
        <>
          <h3>Slowest requests in the last minute</h3>
          <Table label="Slowest requests" head={["Ended", "Request", "Latency", "Breakdown"]}>
            {slow.data.slice(0, 8).map((r) => (
              <Slow r={r} />
            ))}
          </Table>
        </>
      )}
    </Section>
  );
}

function Slow({ r }: { r: SlowRequest }) {
  const last = r.replicas.filter((l) => l.answered).reduce((a, b) => (b.timeUs >= a.timeUs ? b : a), { host: "", timeUs: 0, networkUs: 0, storeUs: 0 });
  const stages: [string, number][] = [["queue", r.queueUs], ["engine", r.beforeUs], [`network to ${last.host}`, last.networkUs], [`disk of ${last.host}`, last.storeUs], ["completion", r.afterUs]];
  const text = stages.filter((s) => s[1] > 0).map((s) => `${s[0]} ${micros(s[1])}`);
  return (
    <tr>
      <td>{r.ended}</td>
      <td>
        {r.op} {r.length > 0 && bytes(r.length)}
      </td>
      <td>{micros(r.totalUs)}</td>
      <td class="wide">
        <div class="stages" aria-hidden="true">
          {stages.map(([name, us], i) => us > 0 && <span class={`stage-${i}`} style={{ flexGrow: us }} title={`${name} ${micros(us)}`} />)}
        </div>
        <small>{text.join(", ")}</small>
      </td>
    </tr>
  );
}

export function VolumePage({ name }: { name: string }) {
  const k = useKnown<Volume>(to("volumes", name));
  const v = k.data;
  if (!v) return <Age of={k} />;
  return (
    <>
      <Heading title={v.name} parent={["/volumes", "Volumes"]} badges={[<State is={v.health ?? v.state} />, <Age of={k} />]}>
        <Actions v={v} />
      </Heading>
      <section>
      <Facts
        of={[
          ...(v.healthReason ? ([["Health", `${v.health}: ${v.healthReason}`]] as [string, string][]) : []),
          ["State", v.state],
          ["Size", bytes(v.sizeBytes)],
          ...(v.shrunkFromBytes ? ([["Shrunk", <Shrunk v={v} from={v.shrunkFromBytes} />]] as [string, preact.ComponentChildren][]) : []),
          ...(v.origin ? ([["Clone", <Cloned v={v} />]] as [string, preact.ComponentChildren][]) : []),
          ["Allocated", bytes(v.allocatedBytes)],
          ["Replicas", `${v.replicas}, one per ${v.failureDomain}${v.replicasWanted ? `; ${v.replicasWanted} as soon as the cluster has capacity` : ""}`],
          ["Attached on", v.attachedOn ? <HostLink name={v.attachedOn} /> : "no host"],
          ...(v.tenant ? ([["Tenant", v.tenant]] as [string, string][]) : []),
          ["Encrypted", v.encryptedWith ? `yes, with a volume key wrapped by "${v.encryptedWith}"` : "no"],
          ["Compression", v.compression === "off" || v.thick || v.encryptedWith ? "never" : "as set for the cluster"],
          ["Tags", <Labels of={userTags(v.tags)} />],
          ["Created", moment(v.created)],
          ...(v.uri ? ([["NBD URI on that host", <Command text={v.uri} />]] as [string, preact.ComponentChildren][]) : []),
          ...(v.recovered ? ([["Recovered", <>{v.recovered.loss}; to accept this, run <Command text={`cairn volume trust ${v.name}`} /></>]] as [string, preact.ComponentChildren][]) : []),
        ]}
      />
      </section>
      <History volume={v.name} />
      <Copies v={v} />
      <Chunks v={v} />
      <Past v={v} />
      {v.attachedOn && <Speed v={v} />}
    </>
  );
}
