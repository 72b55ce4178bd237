// A VM's snapshots and backups, and the dialogs that clone, roll back and restore it.
import { Camera, Copy, DatabaseBackup } from "lucide-preact";
import type { JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { choice, choicesOf, decryptField, decryption } from "../fields";
import { bytes, moment } from "../format";
import { go, to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import { timeOf } from "../page";
import type { VM, VMBackup, VMSnapshot } from "../types";
import { Section, State } from "../ui";
import { useRepositories } from "./policies";

export function RestoreVM({ b, repository }: { b: VMBackup; repository: string }): JSX.Element {
  return (
    <Action
      may="restoreVM"
      button="Restore"
      title={`Restore ${b.vm} as of ${moment(b.created ?? b.id)}`}
      text="The backup becomes a new, stopped VM with its own volumes. Nothing is overwritten."
      fields={[
        { name: "name", label: "Name of the new VM", value: `${b.vm}-restored` },
        { name: "fresh", label: "Give it new MAC and IP addresses", kind: "check", value: "yes", hint: "The original's addresses are free only once the original is removed." },
      ]}
      disabled={b.state === "complete" ? undefined : `This backup is ${b.state}`}
      path={() => to("repositories", repository, "vm-restore")}
      body={(v) => ({ backup: `${b.vm}@${b.id}`, name: v.name, newAddresses: !!v.fresh })}
      done={(_, v) => go(to("vms", v.name))}
    />
  );
}

export function CloneVM({ vm, snapshot }: { vm: string; snapshot?: string }): JSX.Element {
  return (
    <Action
      may="cloneVM"
      icon={snapshot ? undefined : Copy}
      button="Clone"
      title={`Clone ${vm}${snapshot ? `@${snapshot}` : ""}`}
      text="The clone is a new, stopped VM with its own addresses. No data is copied."
      fields={[{ name: "name", label: "Name of the new VM", value: `${vm}-clone` }]}
      path={() => to("vms", vm, "clone")}
      body={(v) => ({ name: v.name, snapshot })}
      done={(_, v) => go(to("vms", v.name))}
    />
  );
}

function SnapshotButtons({ vm, s }: { vm: VM; s: VMSnapshot }): JSX.Element {
  const at = (...more: string[]): string => to("vms", vm.name, "snapshots", s.name, ...more);
  const runs = vm.desired !== "stopped";
  return (
    <>
      <CloneVM vm={vm.name} snapshot={s.name} />
      <Action
        may="rollbackVM"
        button="Roll back"
        danger
        title={`Roll ${vm.name} back to ${s.name}`}
        text={`The disks lose what was written since this snapshot. For 24 hours, the command line can return each to its previous contents.${runs ? " The VM is shut down, and started again afterwards." : ""}`}
        fields={runs ? [{ name: "force", label: "Force off", kind: "check", hint: "Otherwise nothing is rolled back if the guest is paused, or has not shut down after a minute." }] : []}
        confirm={vm.name}
        path={() => at("rollback")}
        body={(v) => ({ restart: runs, force: !!v.force })}
      />
      <Action may="removeVMSnapshot" button="Delete" danger title={`Delete ${vm.name}@${s.name}`} text="This cannot be undone. The snapshot's space is freed." confirm={s.name} method="DELETE" path={() => at()} />
    </>
  );
}

function Snapshots({ vm }: { vm: VM }): JSX.Element {
  const k = useKnown<VMSnapshot[]>(`/vm-snapshots?vm=${encodeURIComponent(vm.name)}`);
  const columns: Column<VMSnapshot>[] = [
    { title: "Name", value: (s) => s.name },
    { title: "Created", style: "minor", value: (s) => timeOf(s.created), cell: (s) => moment(s.created) },
    { title: "File systems", style: "minor", value: (s) => (s.frozen ? "frozen by the guest agent" : "not frozen") },
    { title: "", cell: (s) => <SnapshotButtons vm={vm} s={s} /> },
  ];
  const take = (
    <Action
      may="takeVMSnapshot"
      icon={Camera}
      button="Take a snapshot"
      title={`Take a snapshot of ${vm.name}`}
      text="It holds the VM's definition and all its volumes, but not its memory. The VM keeps running."
      fields={[{ name: "name", label: "Name", optional: true, hint: "Default: the current time" }]}
      path={() => to("vms", vm.name, "snapshots")}
      body={(v) => ({ name: v.name })}
    />
  );
  return (
    <Section title="Snapshots" actions={take}>
      <DataTable label="Snapshots" plain unsorted known={partOf(k, (all) => [...all].reverse())} columns={columns} id={(s) => s.name} empty={<p class="quiet">No snapshots yet.</p>} />
    </Section>
  );
}

function BackupsIn({ vm, repository }: { vm: string; repository: string }): JSX.Element {
  const k = useKnown<VMBackup[]>(`${to("repositories", repository, "vm-backups")}?vm=${encodeURIComponent(vm)}`);
  const columns: Column<VMBackup>[] = [
    { title: `In ${repository}`, value: (b) => b.id, cell: (b) => (b.created ? moment(b.created) : b.id) },
    { title: "State", value: (b) => b.state, cell: (b) => <State is={b.state} /> },
    { title: "Policy", style: "minor", value: (b) => b.policy ?? "" },
    { title: "Written", style: "number minor", value: (b) => b.writtenBytes, cell: (b) => bytes(b.writtenBytes) },
    { title: "", cell: (b) => <RestoreVM b={b} repository={repository} /> },
  ];
  return <DataTable label={`Backups in ${repository}`} plain unsorted known={partOf(k, (all) => [...all].reverse())} columns={columns} id={(b) => b.id} empty={<p class="quiet">No backups in {repository} yet.</p>} />;
}

export function Recovery({ vm }: { vm: VM }): JSX.Element {
  const repositories = useRepositories();
  const writable = useRepositories(false);
  const backUp = (
    <Action
      may="backUpVM"
      icon={DatabaseBackup}
      button="Back up"
      title={`Back up ${vm.name}`}
      text="Only the changes since the last backup are copied. The VM keeps running."
      fields={[choice("repository", "Repository", choicesOf(writable)), decryptField]}
      disabled={writable.length ? undefined : "There is no writable repository: add one first"}
      path={(v) => to("repositories", v.repository, "vm-backups")}
      body={(v) => ({ vm: vm.name, ...decryption(v) })}
    />
  );
  return (
    <>
      <Snapshots vm={vm} />
      <Section title="Backups" actions={backUp}>
        {repositories.length === 0 && <p class="quiet">No repository is registered.</p>}
        {repositories.slice(0, 5).map((r) => (
          <BackupsIn key={r} vm={vm.name} repository={r} />
        ))}
      </Section>
    </>
  );
}
