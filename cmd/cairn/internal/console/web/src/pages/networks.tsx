// The networks to which VMs' NICs connect.
import { Network, Plus } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { listField, listOf } from "../lists";
import { Empty, Heading } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { VMNetwork } from "../types";

function fieldsFor(n?: VMNetwork): Field[] {
  return [
    { name: "bridge", label: "Bridge", value: n?.bridge, hint: "A bridge that exists on the hosts, such as br0." },
    { name: "vlan", label: "VLAN", kind: "number", value: n?.vlan ? String(n.vlan) : "", optional: true },
    listField("subnets", "Subnets", n?.subnets, { hint: "Such as 10.0.5.0/24. With a subnet, cairn assigns the guests' addresses." }),
    listField("ranges", "Address ranges", n?.ranges, { hint: "Such as 10.0.5.100-10.0.5.200. The default is the whole subnet." }),
    listField("gateways", "Gateways", n?.gateways),
    listField("dns", "DNS servers", n?.dns),
    listField("tenants", "Tenants", n?.tenants, { hint: "The tenants whose users may connect NICs." }),
  ];
}

/** The request replaces all settings, so it repeats those that the dialog does not show. */
function requestFor(v: Values, n?: VMNetwork): Record<string, unknown> {
  const lists = Object.fromEntries(["subnets", "ranges", "gateways", "dns", "tenants"].map((name) => [name, listOf(v[name])]));
  return { bridge: v.bridge, vlan: Number(v.vlan), ...lists, mtu: n?.mtu, bandwidthBytes: n?.bandwidthBytes };
}

function Create({ existing }: { existing: VMNetwork[] }): JSX.Element {
  const taken = (name: string): string => (existing.some((n) => n.name === name) ? "A network of this name exists. Edit it instead." : "");
  return (
    <Action
      may="setNetwork"
      primary
      icon={Plus}
      button="Create a network"
      title="Create a VM network"
      fields={[{ name: "name", label: "Name", invalid: taken }, ...fieldsFor()]}
      path={(v) => to("networks", v.name || "NAME")}
      body={(v) => requestFor(v)}
    />
  );
}

const columns: Column<VMNetwork>[] = [
  { title: "Name", value: (n) => n.name },
  { title: "Bridge", value: (n) => n.bridge },
  { title: "VLAN", style: "minor", value: (n) => n.vlan, cell: (n) => n.vlan || "–" },
  { title: "Subnets", style: "minor", value: (n) => n.subnets.join(", ") },
  { title: "Tenants", style: "minor", value: (n) => n.tenants?.join(", ") ?? "" },
  {
    title: "",
    cell: (n) => (
      <>
        <Action may="setNetwork" button="Edit" title={`Edit the network ${n.name}`} text="The settings apply to new NICs." fields={fieldsFor(n)} path={() => to("networks", n.name)} body={(v) => requestFor(v, n)} />
        <Action may="removeNetwork" button="Remove" danger title={`Remove the network ${n.name}`} text="This is refused while a VM uses it." method="DELETE" path={() => to("networks", n.name)} />
      </>
    ),
  },
];

export function Networks(): JSX.Element {
  const k = useKnown<VMNetwork[]>("/networks");
  return (
    <>
      <Heading title="VM networks" text="A network names a bridge of the hosts, and can assign addresses to guests.">
        <Create existing={k.data ?? []} />
      </Heading>
      <section>
        <DataTable label="VM networks" known={k} columns={columns} id={(n) => n.name} empty={<Empty icon={Network} title="No VM networks yet">Create one, so that VMs can be given a NIC.</Empty>} />
      </section>
    </>
  );
}
