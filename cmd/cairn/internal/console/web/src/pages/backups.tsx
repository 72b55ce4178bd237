// The backups in a repository, also those of volumes and VMs that are gone.
import { DatabaseBackup } from "lucide-preact";
import { useContext } from "preact/hooks";
import { Action } from "../action";
import { useKnown, type Known } from "../api";
import { newestFirst } from "../backup-list";
import { bytes, count, moment } from "../format";
import { Empty, Heading, timeOf } from "../page";
import { go, to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import type { Backup, Repository, VMBackup } from "../types";
import { Age, Link, Section, State } from "../ui";
import { Who } from "../who";
import { RestoreVM } from "./vm-recovery";

/** Without a repository, the backup is in the one of this node's configuration. */
export function Restore({ b, encrypted, repository }: { b: Backup; encrypted?: boolean; repository?: string }) {
  const key = b.settings?.encryptedWith;
  return (
    <Action
      may={repository ? "restoreFromRepository" : "restoreVolume"}
      button="Restore"
      title={`Restore ${b.volume} as of ${moment(b.created)}`}
      text={`The backup is restored to a new volume${b.settings ? " with the original's settings" : ""}. Nothing is overwritten.`}
      fields={[
        { name: "name", label: "Name of the new volume", value: `${b.volume}-restored` },
        { name: "encrypted", label: "Encrypt the volume", kind: "check", value: key || encrypted || !b.settings ? "yes" : "" },
      ]}
      disabled={b.state === "complete" ? undefined : `This backup is ${b.state}`}
      path={() => (repository ? to("repositories", repository, "restore") : "/backups/restore")}
      body={(x) => ({ backup: `${b.volume}@${b.id}`, name: x.name, ...(x.encrypted ? { encryptedWith: key ?? "default" } : (key || !b.settings) && { unencrypted: true }) })}
      done={(_, x) => go(to("volumes", x.name))}
    />
  );
}

type Any = Backup | VMBackup;

const nameOf = (b: Any) => ("vm" in b ? b.vm : b.volume);

function Delete({ rows, repository }: { rows: Any[]; repository: string }) {
  const what = count(rows.length, "backup");
  const path = (b: Any) => to("repositories", repository, "vm" in b ? "vm-backups" : "backups", `${nameOf(b)}@${b.id}`);
  return <Action may="removeBackup" button="Delete" danger title={`Delete ${what}`} text="This cannot be undone. The other backups stay complete." confirm={what} each={() => rows.map((b) => ({ label: `${nameOf(b)}@${b.id}`, method: "DELETE", path: path(b) }))} />;
}

function List({ title, noun, known, repository }: { title: string; noun: string; known: Known<Any[]>; repository?: string }) {
  const columns: Column<Any>[] = [
    { title: noun, value: nameOf },
    { title: "Created", value: (b) => timeOf(b.created), cell: (b) => (b.created ? moment(b.created) : b.id) },
    { title: "State", style: "minor", value: (b) => b.state, cell: (b) => <State is={b.state} /> },
    { title: "Policy", style: "minor", value: (b) => b.policy ?? "" },
    { title: "Size", style: "number minor", value: (b) => b.sizeBytes, cell: (b) => bytes(b.sizeBytes) },
    { title: "Written", style: "number minor", value: (b) => b.writtenBytes, cell: (b) => bytes(b.writtenBytes) },
    { title: "", cell: (b) => ("vm" in b ? <RestoreVM b={b} repository={repository!} /> : <Restore b={b} repository={repository} />) },
  ];
  return (
    <Section title={title}>
      <DataTable
        label={title}
        unsorted
        known={partOf(known, (all) => newestFirst(all, nameOf).map(({ b }) => b))}
        columns={columns}
        id={(b) => `${nameOf(b)} ${b.id} ${b.complete}`}
        bulk={repository ? (rows) => <Delete rows={rows} repository={repository} /> : undefined}
        empty={<Empty icon={DatabaseBackup} title="No backups yet">Back up a {noun === "VM" ? noun : "volume"} from its page, or create a <Link to="/policies">policy</Link>.</Empty>}
      />
    </Section>
  );
}

/** Stands for the repository of this node's configuration, and is not a valid name. */
const ofNode = "(node)";

export function Backups({ name }: { name?: string }) {
  const where = useContext(Who)?.backups;
  const registered = useKnown<Repository[]>("/repositories");
  const all = [...(registered.data ?? []).map((r) => [r.name, r.name]), ...(where ? [[ofNode, `${where} (this node)`]] : [])];
  const chosen = name ?? (registered.data && all[0]?.[0]);
  const repository = chosen === ofNode ? undefined : chosen;
  const volumes = useKnown<Backup[]>(repository ? to("repositories", repository, "backups") : chosen ? "/backups" : null);
  const vms = useKnown<VMBackup[]>(repository ? to("repositories", repository, "vm-backups") : null);
  return (
    <>
      <Heading title="Backups" text="A restore creates a new volume or VM, and overwrites nothing.">
        {all.length > 0 && (
          <select aria-label="Repository" value={chosen} onChange={(e) => go(to("backups", e.currentTarget.value))}>
            {all.map(([value, text]) => (
              <option value={value}>{text}</option>
            ))}
          </select>
        )}
      </Heading>
      {!registered.data && <Age of={registered} />}
      {registered.data && !chosen && (
        <section>
          <Empty icon={DatabaseBackup} title="There is nowhere to back up to">
            Add a <Link to="/repositories">repository</Link> first.
          </Empty>
        </section>
      )}
      {repository && <List title="Backups of VMs" noun="VM" known={vms} repository={repository} />}
      {chosen && <List title="Backups of volumes" noun="Volume" known={volumes} repository={repository} />}
    </>
  );
}
