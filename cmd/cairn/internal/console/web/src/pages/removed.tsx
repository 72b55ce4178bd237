// Volumes and VMs that can still be undeleted.
import { Pencil, Trash2 } from "lucide-preact";
import type { JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { bytes, count, period } from "../format";
import { Ago, Empty, Heading, timeOf } from "../page";
import { go, to } from "../route";
import { DataTable, type Column } from "../table";
import type { DeletedVM, Retention, Volume } from "../types";
import { Section } from "../ui";

function Undelete({ kind, name, id }: { kind: "volumes" | "vms"; name: string; id: number }): JSX.Element {
  return (
    <Action
      may={kind === "vms" ? "undeleteVM" : "undeleteVolume"}
      button="Undelete"
      title={`Undelete ${name}`}
      fields={[{ name: "name", label: "Name", value: name }]}
      path={() => to(kind, `id:${id}`, "undelete")}
      body={(v) => (v.name === name ? {} : { name: v.name })}
      done={(_, v) => go(to(kind, v.name))}
    />
  );
}

function Purge({ rows }: { rows: Volume[] }): JSX.Element {
  const what = rows.length === 1 ? rows[0].name : count(rows.length, "volume");
  return <Action may="purgeVolume" button="Purge" danger title={`Purge ${what}`} text="The data is destroyed now. This cannot be undone." confirm={what} each={() => rows.map((v) => ({ label: v.name, path: to("volumes", `id:${v.id}`, "purge") }))} />;
}

const volumeColumns: Column<Volume>[] = [
  { title: "Name", value: (v) => v.name },
  { title: "Size", style: "number minor", value: (v) => v.sizeBytes, cell: (v) => bytes(v.sizeBytes) },
  { title: "Tenant", style: "minor", value: (v) => v.tenant ?? "" },
  { title: "Removed", style: "minor", value: (v) => timeOf(v.deleted), cell: (v) => <Ago time={v.deleted} /> },
  { title: "Purged", value: (v) => timeOf(v.purgeAt), cell: (v) => <Ago time={v.purgeAt} /> },
  { title: "", cell: (v) => [<Undelete key="undelete" kind="volumes" name={v.name} id={v.id} />, <Purge key="purge" rows={[v]} />] },
];

const vmColumns: Column<DeletedVM>[] = [
  { title: "Name", value: (v) => v.name },
  { title: "Disks", style: "wide minor", value: (v) => v.disks.join(", ") },
  { title: "Removed", style: "minor", value: (v) => timeOf(v.deleted), cell: (v) => <Ago time={v.deleted} /> },
  { title: "Purged", value: (v) => timeOf(v.until), cell: (v) => <Ago time={v.until} /> },
  { title: "", cell: (v) => <Undelete kind="vms" name={v.name} id={v.id} /> },
];

export function Removed(): JSX.Element {
  const minimum = useKnown<Retention>("/retention").data?.minimumSeconds;
  const vms = useKnown<DeletedVM[]>("/deleted-vms");
  const undeleteAll = (rows: Volume[]): JSX.Element => (
    <Action may="undeleteVolume" button="Undelete" title={`Undelete ${count(rows.length, "volume")}`} each={() => rows.map((v) => ({ label: v.name, path: to("volumes", `id:${v.id}`, "undelete") }))} />
  );
  return (
    <>
      <Heading title="Removed" text={`You can undelete a volume or a VM, with all its data, until it is purged.${minimum ? ` Only administrators can purge one within ${period(minimum)}.` : ""}`}>
        <Action
          may="setRetention"
          icon={Pencil}
          button="Minimum period"
          title="Set the minimum undelete period"
          text="It applies to later deletions, and protects against a stolen credential."
          fields={[{ name: "hours", label: "Hours", kind: "number", value: String((minimum ?? 0) / 3600), hint: "0 for none." }]}
          path={() => "/retention"}
          body={(v) => ({ minimumSeconds: Number(v.hours) * 3600 })}
        />
      </Heading>
      <Section title="Volumes">
        <DataTable label="Removed volumes" known={useKnown<Volume[]>("/volumes?deleted=true")} columns={volumeColumns} id={(v) => String(v.id)} bulk={(rows) => [undeleteAll(rows), <Purge key="purge" rows={rows} />]} empty={<Empty icon={Trash2} title="No removed volumes" />} />
      </Section>
      {!!vms.data?.length && (
        <Section title="VMs">
          <DataTable label="Removed VMs" known={vms} columns={vmColumns} id={(v) => String(v.id)} empty={null} />
        </Section>
      )}
    </>
  );
}
