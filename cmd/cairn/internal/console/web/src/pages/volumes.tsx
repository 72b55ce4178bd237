import { Camera, Database, DatabaseBackup, Plus, Tag, Trash2 } from "lucide-preact";
import { useContext, useMemo } from "preact/hooks";
import { Action, sizeOf } from "../action";
import { useKnown } from "../api";
import { choice, choicesOf, decryptField, decryption } from "../fields";
import { bytes, count } from "../format";
import { listField, listOf, tagsField, tagsOf } from "../lists";
import { Ago, Empty, Heading, Labels, timeOf, useNamePrefix, userTags } from "../page";
import { go, to } from "../route";
import { DataTable, type Column, type View } from "../table";
import type { Tenant, VM, VolumeRow } from "../types";
import { HostLink, Link, State, VolumeLink } from "../ui";
import { Who } from "../who";
import { useRepositories } from "./policies";

/** The field for the owner of a new object. A tenant's users have no choice. */
export function useTenantField() {
  const names = (useKnown<Tenant[]>(useContext(Who)?.tenant ? null : "/tenants").data ?? []).map((t) => t.name).filter(Boolean);
  return choice("tenant", "Tenant", [["", "None"], ...choicesOf(names)], { when: () => names.length > 0 });
}

function Create() {
  return (
    <Action
      may="createVolume"
      primary
      icon={Plus}
      button="Create a volume"
      title="Create a volume"
      text="The volume uses space only for data that is written. Each replica is stored on a different host."
      fields={[
        { name: "name", label: "Name", value: useNamePrefix() },
        { name: "size", label: "Size", kind: "size", value: "10 GiB", hint: "You can grow the volume at any time." },
        { name: "replicas", label: "Replicas", kind: "choice", value: "0", choices: [["0", "3, or as many as the cluster allows"], ["1", "1 (no redundancy)"], ["2", "2"], ["3", "3"], ["4", "4"], ["5", "5"]] },
        useTenantField(),
        { name: "encrypted", label: "Encrypt the volume", kind: "check" },
      ]}
      path={() => "/volumes"}
      body={(v) => ({ name: v.name, sizeBytes: sizeOf(v.size), tenant: v.tenant, ...(v.replicas !== "0" && { replicas: Number(v.replicas) }), ...(v.encrypted && { encryptedWith: "default" }) })}
      done={(_, v) => go(to("volumes", v.name))}
    />
  );
}

export const tagChange = (set: [string, string][], remove: string[]) => ({ ...(set.length > 0 && { tags: Object.fromEntries(set) }), ...(remove.length > 0 && { removeTags: remove }) });

function Bulk({ rows }: { rows: VolumeRow[] }) {
  const repositories = useRepositories(false);
  const some = count(rows.length, "volume");
  const at = (r: VolumeRow) => to("volumes", `id:${r.id}`);
  return (
    <>
      <Action may="takeSnapshot" icon={Camera} button="Take snapshots" title={`Take snapshots of ${some}`} fields={[{ name: "name", label: "Name", optional: true, hint: "Default: the current time" }]} each={(v) => rows.map((r) => ({ label: r.name, path: "/snapshots", body: { volumes: [r.name], name: v.name } }))} />
      <Action
        may="backUpToRepository"
        icon={DatabaseBackup}
        button="Back up"
        title={`Back up ${some}`}
        fields={[choice("repository", "Repository", choicesOf(repositories)), decryptField]}
        disabled={repositories.length ? undefined : "There is no repository: add one first"}
        each={(v) => rows.map((r) => ({ label: r.name, path: to("repositories", v.repository, "backups"), body: { volumes: [r.name], ...decryption(v) } }))}
      />
      <Action
        may="setVolume"
        icon={Tag}
        button="Set tags"
        title={`Set tags of ${some}`}
        fields={[tagsField("add", "Tags to add"), listField("remove", "Names of tags to remove", [], { invalid: () => "" })]}
        each={(v) => rows.map((r) => ({ label: r.name, path: at(r), body: tagChange(tagsOf(v.add), listOf(v.remove)) }))}
      />
      <Action may="removeVolume" icon={Trash2} button="Remove" danger title={`Remove ${some}`} text="You can undelete them for 24 hours. Attached volumes are not removed." confirm={some} each={() => rows.map((r) => ({ label: r.name, method: "DELETE", path: at(r) }))} />
    </>
  );
}

const kindOf = (v: VolumeRow) => (v.tags && "cairn.image" in v.tags ? ["image"] : v.tags && "cairn.seed" in v.tags ? ["part of a VM"] : []);
const labelsOf = (v: VolumeRow) => [...kindOf(v), ...userTags(v.tags)];

const columnsFor = (vmOf: Map<string, string>): Column<VolumeRow>[] => [
  { title: "Name", value: (v) => v.name, cell: (v) => <VolumeLink name={v.name} /> },
  { title: "Health", value: (v) => v.health, cell: (v) => <span title={v.healthReason}><State is={v.health} /></span> },
  { title: "Size", style: "number", value: (v) => v.sizeBytes, cell: (v) => bytes(v.sizeBytes) },
  { title: "Allocated", style: "number minor", value: (v) => v.allocatedBytes, cell: (v) => bytes(v.allocatedBytes) },
  { title: "Replicas", style: "number minor", value: (v) => v.replicas },
  { title: "VM", style: "minor", value: (v) => vmOf.get(v.name) ?? "", cell: (v) => (vmOf.has(v.name) ? <Link to={to("vms", vmOf.get(v.name)!)}>{vmOf.get(v.name)}</Link> : "–") },
  { title: "Attached on", style: "minor", value: (v) => v.attachedOn ?? "", cell: (v) => (v.attachedOn ? <HostLink name={v.attachedOn} /> : "–") },
  { title: "Tenant", style: "minor", value: (v) => v.tenant ?? "" },
  { title: "Tags", style: "minor", value: (v) => labelsOf(v).join(" "), cell: (v) => <Labels of={labelsOf(v).slice(0, 4)} /> },
  { title: "Last backup", value: (v) => timeOf(v.lastBackup), cell: (v) => <span class={v.backupDue ? "warning" : ""} title="The newest good backup by a policy"><Ago time={v.lastBackup} never={v.backupDue ? "none by a policy" : "–"} /></span> },
];

const views: View<VolumeRow>[] = [
  { id: "unavailable", title: "Unavailable", has: (v) => v.health === "unavailable" },
  { id: "degraded", title: "Degraded", has: (v) => v.health === "degraded" },
  { id: "backup", title: "No recent backup", has: (v) => !!v.backupDue },
];

export function Volumes() {
  const vms = useKnown<VM[]>("/vms").data;
  const columns = useMemo(() => columnsFor(new Map(vms?.flatMap((m) => m.disks.map((d) => [d, m.name])))), [vms]);
  const me = useContext(Who);
  return (
    <>
      <Heading title={me?.tenant ? `Volumes of ${me.tenant}` : "Volumes"}>
        <Create />
      </Heading>
      <section>
        <DataTable
          label="Volumes"
          known={useKnown<VolumeRow[]>("/volume-rows")}
          columns={columns}
          views={views}
          id={(v) => String(v.id)}
          bulk={(rows) => <Bulk rows={rows} />}
          empty={<Empty icon={Database} title="No volumes yet">Create a volume, or create a VM from an image.</Empty>}
        />
      </section>
    </>
  );
}
