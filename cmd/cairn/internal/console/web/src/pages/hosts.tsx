import { Plus, Server, Wrench } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { Action, type ActionOf, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { History, LoadHistory } from "../chart";
import { bytes, count, span } from "../format";
import { Empty, Heading, Labels, Usage, userTags } from "../page";
import { Rebuilds } from "../rebuilds";
import { go, to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import type { Host, HostDetail, JoinToken, VM, Without } from "../types";
import { Age, Command, Facts, HostLink, Section, State, Table, usePaged, VMLink, VolumeLink } from "../ui";
import { AddDisk, DiskTable, DiskUsage } from "./disks";
import { loseHost } from "./host-lost";

export function howIs(h: Host): string {
  const away = h.maintenanceUntil ? "maintenance" : h.drained ? "drained" : "";
  if (!h.up) return h.lastSeenMs >= 0 ? `down for ${span(h.lastSeenMs)}` : "down";
  return away || (h.silent || h.lastSeenMs < 0 ? "unknown: not responding" : "up");
}

/** What is to be done on a new machine, with the token that lets it in. */
function NewHost({ token }: { token: string }) {
  return (
    <>
      <ol class="steps">
        <li>Install the same package on the new machine as on the other hosts.</li>
        <li>
          Run this command as root within 24 hours. It writes the configuration and starts the host: <Command text={`cairn host join ${token}`} />
        </li>
        <li>
          If the command asks for it, copy the cluster's encryption key from another host: <code>scp -p root@HOST:/etc/cairn/volume.key /etc/cairn/volume.key</code>
        </li>
      </ol>
      <p>The host appears in the list once it has joined.</p>
    </>
  );
}

const sum = (vms: VM[], field: "cpus" | "memoryBytes") => vms.reduce((n, v) => n + v[field], 0);
const usedOf = (h: Host) => h.stores.reduce((n, s) => n + s.usedBytes, 0);
const capacityOf = (h: Host) => h.stores.reduce((n, s) => n + s.capacityBytes, 0);

const unknown = (): string => "–";

const columnsFor = (vmsOn: (h: Host) => VM[], known: boolean): Column<Host>[] => [
  {
    title: "Name",
    value: (h) => `${h.name} ${h.controlAddr}`,
    cell: (h) => (
      <>
        <HostLink name={h.name} />
        <small class="below">{h.controlAddr}</small>
      </>
    ),
  },
  { title: "State", value: howIs, cell: (h) => <State is={howIs(h)} /> },
  { title: "Disks", style: "number minor", value: (h) => h.stores.length },
  { title: "Used", style: "minor", value: (h) => usedOf(h) / (capacityOf(h) || 1), cell: (h) => <DiskUsage of={h.stores} /> },
  { title: "VMs", style: "number", value: (h) => vmsOn(h).length, cell: known ? undefined : unknown },
  { title: "vCPUs", style: "number minor", value: (h) => sum(vmsOn(h), "cpus"), cell: known ? (h) => `${sum(vmsOn(h), "cpus")} on ${count(h.cpus, "CPU")}` : unknown },
  { title: "Memory of VMs", style: "minor", value: (h) => sum(vmsOn(h), "memoryBytes") / (h.memoryBytes || 1), cell: known ? (h) => <Usage used={sum(vmsOn(h), "memoryBytes")} of={h.memoryBytes} /> : unknown },
  { title: "Labels", style: "minor wraps", value: (h) => userTags(h.labels).join(" "), cell: (h) => <Labels of={userTags(h.labels)} /> },
];

const restartField: Field = { name: "restart", label: "Restart the VMs that cannot migrate live on other hosts", kind: "check" };
const evacuation = (v: Values): { allowRestart: boolean } => ({ allowRestart: !!v.restart && !v.keep });

const maintenance = (names: string[]): ActionOf => ({
  may: "awayHost",
  icon: Wrench,
  button: "Maintenance",
  title: `Put ${names.length === 1 ? names[0] : count(names.length, "host")} into maintenance`,
  text: "Use this for an upgrade or a reboot. VMs migrate to other hosts, and the host's replicas are not rebuilt elsewhere during maintenance. It is refused if the metadata quorum or a volume needs the host.",
  fields: [
    { name: "for", label: "Duration", value: "30m", hint: "For example, 30m or 2h" },
    { name: "keep", label: "Keep VMs on this host and restart them here", kind: "check" },
    { ...restartField, when: (v) => !v.keep },
    { name: "force", label: "Force it, even if the cluster cannot spare the host", kind: "check", hint: "Shutting the machine down then stops volumes, or the whole cluster." },
  ],
  preview: names.length === 1 ? (v) => ({ path: to("hosts", names[0], "maintenance"), body: { ...evacuation(v), keepVMs: !!v.keep, dryRun: true } }) : undefined,
  each: (v) => names.map((name) => ({ label: name, path: to("hosts", name, "maintenance"), body: { ...evacuation(v), for: v.for, keepVMs: !!v.keep, ...(v.force && { force: true }) } })),
});

export function Hosts() {
  const vms = useKnown<VM[]>("/vms").data;
  const columns = useMemo(() => {
    const byHost = new Map<string, VM[]>();
    for (const v of vms ?? []) if (v.host && v.state !== "stopped") byHost.set(v.host, [...(byHost.get(v.host) ?? []), v]);
    return columnsFor((h) => byHost.get(h.name) ?? [], !!vms);
  }, [vms]);
  const resume = (rows: Host[]) => <Action may="resumeHost" button="Resume" title={`Resume ${count(rows.length, "host")}`} text="They receive new data and VMs again." each={() => rows.map((h) => ({ label: h.name, path: to("hosts", h.name, "resume") }))} />;
  return (
    <>
      <Heading title="Hosts">
        <Action may="hostToken" primary icon={Plus} button="Add a host" title="Add a host" text="Create a single-use token with which a new machine can join the cluster." path={() => "/hosts/token"} result={(out) => <NewHost token={(out as JoinToken).token} />} />
      </Heading>
      <section>
        <DataTable
          label="Hosts"
          known={useKnown<Host[]>("/hosts")}
          columns={columns}
          id={(h) => h.name}
          views={[{ id: "trouble", title: "Not in service", has: (h) => howIs(h) !== "up" }]}
          bulk={(rows) => [<Action {...maintenance(rows.map((h) => h.name))} />, resume(rows)]}
          empty={<Empty icon={Server} title="No hosts yet">A host stores data, serves volumes and runs VMs.</Empty>}
        />
      </section>
    </>
  );
}

/** The steps from a host that is being emptied to a cluster without it. */
function Leaving({ h }: { h: HostDetail }) {
  const left = [h.copies.length && `replicas of ${count(h.copies.length, "volume")}`, h.vms.length && count(h.vms.length, "VM"), h.attached.length && count(h.attached.length, "attached volume")].filter(Boolean);
  return (
    <Section title="Draining">
      <ol class="steps">
        <li>{left.length ? `Wait until the host is empty. Remaining: ${left.join(", ")}. The overview reports anything that cannot be moved.` : "The host is empty."}</li>
        <li>
          On {h.name}: <Command text="systemctl disable --now cairn-host.socket cairn-host" />
        </li>
        <li>Remove the host with the Remove button above.</li>
      </ol>
    </Section>
  );
}

/** What if this machine goes away now. */
export function Loss({ name }: { name: string }) {
  const k = useKnown<Without[]>(`${to("hosts", name)}/without`);
  const worst = (k.data ?? []).filter((w) => w.copiesLeft === 0);
  const stopped = (k.data ?? []).filter((w) => w.stops);
  const [shown, more] = usePaged(k.data, 20);
  return (
    <>
      <Age of={k} />
      {k.data && (
        <p>
          <b class={worst.length ? "bad" : ""}>
            {worst.length ? `${count(worst.length, "volume")} would have no in-sync replica left.` : k.data.length ? "Every volume would still have an in-sync replica." : "No volume would be affected."}
          </b>{" "}
          {k.data.some((w) => w.quorumLost) && <b class="bad">The metadata quorum would be lost. </b>}
          {stopped.length > 0 && <b class="bad">{count(stopped.length, "volume")} would stop. </b>}
          {k.data.some((w) => w.attachedThere) && "Volumes attached to this host would have to be attached to another one."}
        </p>
      )}
      {!!k.data?.length && (
        <Table label="Affected volumes" head={["Volume", "Minimum replicas left", "What stops", "Attached to this host"]}>
          {shown.map((w) => (
            <tr key={w.volume}>
              <td>
                <VolumeLink name={w.volume} />
              </td>
              <td class={w.copiesLeft ? "" : "bad"}>{w.copiesLeft}</td>
              <td class={w.stops ? "bad" : ""}>{w.stops === "all" ? "reads and writes" : (w.stops ?? "–")}</td>
              <td>{w.attachedThere ? "yes" : "–"}</td>
            </tr>
          ))}
        </Table>
      )}
      {more}
    </>
  );
}

function Some({ names }: { names: string[] }) {
  const [shown, more] = usePaged(names, 50);
  return (
    <>
      {names.length ? <span class="links">{shown.map((v) => <VolumeLink key={v} name={v} />)}</span> : "none"}
      {more}
    </>
  );
}

export function HostPage({ name }: { name: string }) {
  const [asked, setAsked] = useState(false);
  const k = useKnown<HostDetail>(to("hosts", name));
  const h = k.data;
  if (!h) return <Age of={k} />;
  const at = (...more: string[]) => to("hosts", name, ...more);
  const away = h.drained || !!h.maintenanceUntil;
  return (
    <>
      <Heading title={h.name} parent={["/hosts", "Hosts"]} badges={[<State is={howIs(h)} />, <Age of={k} />]}>
        {away ? (
          <Action may="resumeHost" button="Resume" title={`Resume ${name}`} text="The host receives new data and VMs again." path={() => at("resume")} />
        ) : (
          <>
            <Action {...maintenance([name])} />
            <Action may="drainHost" button="Drain" title={`Drain ${name}`} text="Use this before you remove the host. Its VMs and replicas move to other hosts that have room, which can take hours." fields={[restartField]} preview={(v) => ({ path: at("drain"), body: { ...evacuation(v), dryRun: true } })} path={() => at("drain")} body={evacuation} confirm={name} danger />
          </>
        )}
        {!h.up && <Action {...loseHost(name)} />}
        <Action may="removeHost" button="Remove" danger title={`Remove ${name}`} text="The host is removed from the cluster. It must be drained first." fields={[{ name: "forget", label: "I have copies of its encryption keys", kind: "check", hint: "Otherwise the host stays if volumes need a key that no other host has." }]} confirm={name} method="DELETE" path={(v) => at() + (v.forget ? "?forgetKey=true" : "")} done={() => go("/hosts")} />
      </Heading>
      <section>
      <Facts
        of={[
          ["Addresses", `data ${h.dataAddr}, control ${h.controlAddr}`],
          ["VM capacity", `${h.cpus} CPUs, ${bytes(h.memoryBytes)}`],
          ["QEMU", h.platform.problem || [h.platform.qemuVersion, h.platform.accelerator].filter(Boolean).join(", ") || "unknown"],
          ["Version", h.version || h.program || "unknown"],
        ]}
      />
      </section>
      {h.drained && <Leaving h={h} />}
      <Section title="Disks" actions={<AddDisk hosts={h.up ? [name] : []} />}>
        <DiskTable ofHost known={partOf(k, (x) => x.stores)} />
      </Section>
      <LoadHistory host={name} />
      <History host={name} />
      <Rebuilds host={name} />
      <Section title="Impact if this host fails" actions={!asked && <button type="button" onClick={() => setAsked(true)}>Analyze</button>}>
        {asked ? <Loss name={name} /> : <p class="quiet">See how many replicas each volume would have left.</p>}
      </Section>
      <Section title="On this host">
        <Facts
          of={[
            ["VMs", h.vms.length ? h.vms.map((v) => <VMLink name={v} />) : "none"],
            ["Attached volumes", <Some names={h.attached} />],
            ["Replicas of", <Some names={h.copies.map((c) => c.volume)} />],
          ]}
        />
      </Section>
    </>
  );
}
