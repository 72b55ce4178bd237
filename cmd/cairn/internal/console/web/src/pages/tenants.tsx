// Tenants, with their usage and quotas.
import { Building2, Plus } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { changed, limit, sizeLimit, type Body } from "../fields";
import { bytes } from "../format";
import { Empty, Heading, Usage } from "../page";
import { to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import type { Tenant } from "../types";

function fieldsFor(t?: Tenant): Field[] {
  return [
    sizeLimit("logicalQuotaBytes", "Size of all volumes", t?.logicalQuotaBytes),
    sizeLimit("physicalQuotaBytes", "Space with replicas", t?.physicalQuotaBytes),
    limit("volumeQuota", "Volumes", t?.volumeQuota),
    limit("snapshotQuota", "Snapshots", t?.snapshotQuota),
    limit("vmQuota", "VMs", t?.vmQuota),
    limit("cpuQuota", "vCPUs", t?.cpuQuota),
    sizeLimit("memoryQuotaBytes", "Memory", t?.memoryQuotaBytes),
    limit("iopsMax", "IOPS of each volume", t?.iopsMax),
    sizeLimit("bytesPerSecondMax", "Throughput of each volume, per second", t?.bytesPerSecondMax),
    { name: "encryptedWith", label: "Key that encrypts new volumes", half: true, optional: true, value: t?.encryptedWith },
  ];
}

const emptyIsNone = "Leave a field empty for no limit.";
const requestFor = (v: Values, t?: Tenant): Body => changed(fieldsFor(t), v);
const counted = (used: number, of: number): JSX.Element => <Usage used={used} of={of} format={String} />;

function limitsOf(t: Tenant): string {
  return [t.cpuQuota && `${t.cpuQuota} vCPUs`, t.memoryQuotaBytes && `${bytes(t.memoryQuotaBytes)} of memory`, t.iopsMax && `${t.iopsMax} IOPS`, t.bytesPerSecondMax && `${bytes(t.bytesPerSecondMax)}/s`, t.encryptedWith && "encrypted"].filter(Boolean).join(", ");
}

const columns: Column<Tenant>[] = [
  { title: "Name", value: (t) => t.name },
  { title: "Size of volumes", value: (t) => t.logicalBytes, cell: (t) => <Usage used={t.logicalBytes} of={t.logicalQuotaBytes} /> },
  { title: "Space with replicas", style: "minor", value: (t) => t.physicalBytes, cell: (t) => <Usage used={Math.max(t.physicalBytes, t.storedBytes ?? 0)} of={t.physicalQuotaBytes} /> },
  { title: "Volumes", style: "minor", value: (t) => t.volumes, cell: (t) => counted(t.volumes, t.volumeQuota) },
  { title: "Snapshots", style: "minor", value: (t) => t.snapshots, cell: (t) => counted(t.snapshots, t.snapshotQuota) },
  { title: "VMs", style: "minor", value: (t) => t.vms, cell: (t) => counted(t.vms, t.vmQuota) },
  { title: "Other limits", style: "minor", value: limitsOf },
  {
    title: "",
    cell: (t) => (
      <>
        <Action may="setTenant" button="Quotas" title={`Quotas of ${t.name}`} text={emptyIsNone} fields={fieldsFor(t)} path={() => to("tenants", t.name)} body={(v) => requestFor(v, t)} />
        <Action may="removeTenant" button="Remove" danger title={`Remove ${t.name}`} confirm={t.name} disabled={t.volumes ? "It has volumes" : undefined} method="DELETE" path={() => to("tenants", t.name)} />
      </>
    ),
  },
];

export function Tenants(): JSX.Element {
  return (
    <>
      <Heading title="Tenants" text="A tenant's users manage its volumes and VMs within its quotas, and see nothing else.">
        <Action may="createTenant" primary icon={Plus} button="Create a tenant" title="Create a tenant" text={emptyIsNone} fields={[{ name: "name", label: "Name" }, ...fieldsFor()]} path={() => "/tenants"} body={(v) => ({ name: v.name, ...requestFor(v) })} />
      </Heading>
      <section>
        <DataTable
          label="Tenants"
          known={partOf(useKnown<Tenant[]>("/tenants"), (all) => all.filter((t) => t.name))}
          columns={columns}
          id={(t) => t.name}
          empty={<Empty icon={Building2} title="No tenants yet">Create a tenant for each team or customer, and then add its users.</Empty>}
        />
      </section>
    </>
  );
}
