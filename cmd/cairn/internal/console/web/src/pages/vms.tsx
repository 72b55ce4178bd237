import { ArrowRightLeft, Monitor, Pause, Play, Power, RotateCw, Trash2 } from "lucide-preact";
import { useContext, useState } from "preact/hooks";
import { Action } from "../action";
import { useKnown } from "../api";
import { LoadHistory } from "../chart";
import { choice, choicesOf } from "../fields";
import { bytes, count } from "../format";
import { Empty, Heading } from "../page";
import { go, to } from "../route";
import { Screen } from "../screen";
import { DataTable, type Column } from "../table";
import { Terminal } from "../terminal";
import type { Host, Text, VM } from "../types";
import { Age, Bar, Command, Facts, HostLink, Link, Section, State, VMLink, VolumeLink } from "../ui";
import { Who } from "../who";
import { CreateVM, useFreeVolumes } from "./vm-create";
import { NICs } from "./vm-nics";
import { CloneVM, Recovery } from "./vm-recovery";
import { Drives, EditVM } from "./vm-settings";

const addressesOf = (v: VM) => [...new Set([...(v.addresses ?? []), ...(v.nics ?? []).flatMap((n) => n.addresses.map((a) => a.split("/")[0]))])];

const columns: Column<VM>[] = [
  { title: "Name", value: (v) => v.name, cell: (v) => <VMLink name={v.name} /> },
  { title: "State", value: (v) => v.state, cell: (v) => <State is={v.state.split(":")[0]} /> },
  { title: "Host", value: (v) => v.host ?? "", cell: (v) => (v.host ? <HostLink name={v.host} /> : "–") },
  { title: "vCPUs", style: "number minor", value: (v) => v.cpus },
  { title: "Memory", style: "number minor", value: (v) => v.memoryBytes, cell: (v) => bytes(v.memoryBytes) },
  { title: "Addresses", style: "minor", value: (v) => addressesOf(v).slice(0, 2).join(", ") },
  { title: "Tenant", style: "minor", value: (v) => v.tenant ?? "" },
  { title: "Disks", style: "minor", value: (v) => v.disks.join(" "), cell: (v) => v.disks.filter((d) => !v.roles?.[d]).map((d) => <VolumeLink name={d} />) },
];

function bulk(rows: VM[]) {
  const some = count(rows.length, "VM");
  const all = (verb: string) => () => rows.map((v) => ({ label: v.name, path: to("vms", v.name, verb) }));
  return (
    <>
      <Action may="startVM" icon={Play} button="Start" title={`Start ${some}`} each={all("start")} />
      <Action may="stopVM" icon={Power} button="Shut down" title={`Shut down ${some}`} text="A guest that has not shut down after a minute keeps running." each={all("stop")} />
      <Action may="migrateVM" icon={ArrowRightLeft} button="Migrate" title={`Migrate ${some}`} text="The scheduler chooses their new hosts." each={all("migrate")} />
      <Action may="takeVMSnapshot" button="Take snapshots" title={`Take snapshots of ${some}`} each={all("snapshots")} />
    </>
  );
}

export function VMs() {
  return (
    <>
      <Heading title="VMs">
        <CreateVM />
      </Heading>
      <section>
        <DataTable
          label="VMs"
          known={useKnown<VM[]>("/vms")}
          columns={columns}
          id={(v) => v.name}
          bulk={bulk}
          views={[
            { id: "running", title: "Running", has: (v) => v.state === "running" },
            { id: "stopped", title: "Stopped", has: (v) => v.state === "stopped" },
          ]}
          empty={
            <Empty icon={Monitor} title="No VMs yet">
              Add an <Link to="/images">image</Link> or an installer, and create a VM from it.
            </Empty>
          }
        />
      </section>
    </>
  );
}

function Migrate({ vm }: { vm: VM }) {
  const hosts = useKnown<Host[]>(useContext(Who)?.may.migrateVM ? "/hosts" : null).data ?? [];
  const others = hosts.filter((h) => h.up && h.name !== vm.host).map((h) => h.name);
  return (
    <Action
      may="migrateVM"
      icon={ArrowRightLeft}
      button="Migrate"
      title={`Migrate ${vm.name} to another host`}
      text="The VM keeps running during live migration, apart from a brief pause."
      fields={[choice("to", "Host", [["", "Chosen by the scheduler"], ...choicesOf(others)])]}
      path={() => to("vms", vm.name, "migrate")}
      body={(x) => ({ to: x.to })}
    />
  );
}

function Log({ vm }: { vm: string }) {
  const k = useKnown<Text>(to("vms", vm, "log"));
  return k.data ? <pre tabIndex={0}>{k.data.text.split("\n").slice(-200).join("\n") || "The guest has written nothing yet."}</pre> : <Age of={k} />;
}

function AddDisk({ vm, tenant }: { vm: string; tenant: string }) {
  const free = (useFreeVolumes() ?? []).filter((v) => (v.tenant ?? "") === tenant);
  return (
    <Action
      may="addDisk"
      button="Add a disk"
      title={`Add a disk to ${vm}`}
      text="A running guest sees the disk immediately."
      fields={[{ name: "volume", label: "Volume", kind: "choice", value: free[0]?.name ?? "", choices: free.map((v) => [v.name, `${v.name} (${bytes(v.sizeBytes)})`]) }]}
      disabled={free.length ? undefined : `There is no unused volume${tenant && ` of tenant ${tenant}`}; create one first`}
      path={() => to("vms", vm, "disks")}
      body={(v) => ({ volume: v.volume })}
    />
  );
}

const roleNames: Record<string, string> = { cdrom: "disc", seed: "cloud-init seed", firmware: "UEFI variables", tpm: "TPM" };

export function VMPage({ name }: { name: string }) {
  const me = useContext(Who);
  const [open, setOpen] = useState("");
  const k = useKnown<VM>(to("vms", name));
  const v = k.data;
  if (!v) return <Age of={k} />;
  const at = (...more: string[]) => to("vms", name, ...more);
  const runs = !!v.host;
  return (
    <>
      <Heading title={v.name} parent={["/vms", "VMs"]} badges={[<State is={v.state} />, <Age of={k} />]}>
        {runs ? (
          <>
            <Action may="stopVM" icon={Power} button="Shut down" title={`Shut down ${name}`} text="If the guest has not shut down after a minute, it keeps running. Only Force off cuts its power." fields={[{ name: "force", label: "Force off", kind: "check", hint: "Data that the guest has not written to disk is lost." }]} path={() => at("stop")} body={(x) => ({ force: !!x.force })} />
            <Action may="rebootVM" icon={RotateCw} button="Reboot" title={`Reboot ${name}`} text="The guest shuts down and boots again on the same host. If it has not shut down after a minute, it keeps running." fields={[{ name: "reset", label: "Reset without a shutdown", kind: "check", hint: "Data that the guest has not written to disk is lost." }]} path={(x) => at(x.reset ? "reset" : "reboot")} />
            {v.state.startsWith("paused") ? <Action may="resumeVM" icon={Play} button="Resume" title={`Resume ${name}`} path={() => at("resume")} /> : <Action may="pauseVM" icon={Pause} button="Pause" title={`Pause ${name}`} text="The VM keeps its memory." path={() => at("pause")} />}
            {v.migration ? <Action may="cancelMigration" button="Cancel the migration" title={`Cancel the migration of ${name}`} path={() => at("migrate", "cancel")} /> : <Migrate vm={v} />}
          </>
        ) : v.desired !== "stopped" ? (
          <Action may="stopVM" button="Cancel the start" title={`Cancel the start of ${name}`} text="The VM stops waiting for a host." path={() => at("stop")} body={() => ({})} />
        ) : (
          <Action may="startVM" primary icon={Play} button="Start" title={`Start ${name}`} text="The scheduler chooses the host." path={() => at("start")} />
        )}
        <EditVM vm={v} />
        <CloneVM vm={name} />
        {v.desired === "stopped" && <Action may="removeVM" icon={Trash2} button="Remove" danger title={`Remove ${name}`} text="The VM's disks and their data are kept." fields={Object.values(v.roles ?? {}).includes("tpm") ? [{ name: "tpm", label: "Delete its TPM state", kind: "check", hint: "It may hold the only key to the disks." }] : []} confirm={name} method="DELETE" path={(f) => at() + (f.tpm ? "?deleteTpm=true" : "")} done={() => go("/vms")} />}
      </Heading>
      {v.migration && <Bar part={v.migration.percent} of={100} warn={false} label={`Migration: ${v.migration.percent} % done`} />}
      {(v.why || v.reason) && <p class="say quiet">{v.why || v.reason}</p>}
      <section>
      <Facts
        of={[
          ["Host", v.host ? <HostLink name={v.host} /> : "none"],
          ["vCPUs", v.cpus],
          ["Memory", bytes(v.memoryBytes)],
          [
            "Disks",
            <>
              {v.disks.map((d, n) => (
                <span key={d} class="disk">
                  <VolumeLink name={d} />
                  {v.roles?.[d] && ` (${roleNames[v.roles[d]]})`}
                  {n > 0 && !v.roles?.[d] && <Action may="removeDisk" button="Detach" title={`Detach ${d} from ${name}`} text="The guest must release the disk first. The volume is kept." fields={v.desired === "stopped" ? [] : [{ name: "force", label: "The guest has no agent, and I have unmounted the disk", kind: "check" }]} method="DELETE" path={(f) => at("disks", d) + (f.force ? "?force=true" : "")} />}
                </span>
              ))}
              <AddDisk vm={name} tenant={v.tenant ?? ""} />
            </>,
          ],
          ["CD-ROM drives", v.cdroms?.length ? <Drives vm={v} /> : "none"],
          ["NICs", <NICs vm={v} />],
          ["Addresses", addressesOf(v).join(", ") || "unknown"],
          ["Console in a terminal", <Command text={`cairn vm console ${name}`} />],
        ]}
      />
      </section>
      {runs && me?.may.startVM && (
        <Section
          title="Console"
          actions={["console", ...(v.display ? ["display"] : []), "log"].map((part) => (
            <button type="button" aria-expanded={open === part} onClick={() => setOpen(open === part ? "" : part)}>
              {open === part ? "Close" : { display: "Display", log: "Log" }[part] ?? "Serial console"}
            </button>
          ))}
        >
          {open === "console" && <Terminal vm={name} />}
          {open === "display" && <Screen vm={name} />}
          {open === "log" && <Log vm={name} />}
          {!open && <p class="quiet">Open the guest's serial console{v.display ? " or graphical display" : ""}.</p>}
        </Section>
      )}
      {v.lastLines && (
        <Section title="Last output">
          <pre tabIndex={0}>{v.lastLines.join("\n")}</pre>
        </Section>
      )}
      <LoadHistory vm={name} />
      <Recovery vm={v} />
    </>
  );
}
