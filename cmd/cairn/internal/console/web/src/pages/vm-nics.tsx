// A VM's NICs, with the dialogs that add and remove them.
import type { JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { listField, listOf } from "../lists";
import { to } from "../route";
import type { NIC, VM, VMNetwork } from "../types";

function describe(n: NIC): string {
  const allowed = n.allow?.length ? `allows ${n.allow.join(" ")}` : "";
  return `${n.name}: ${[n.network ?? n.bridge, n.mac, ...n.addresses, allowed].filter(Boolean).join(", ")}`;
}

export function NICs({ vm }: { vm: VM }): JSX.Element {
  const networks = (useKnown<VMNetwork[]>("/networks").data ?? []).filter((n) => !vm.tenant || !n.tenants?.length || n.tenants.includes(vm.tenant));
  return (
    <>
      {vm.nics?.map((n) => (
        <span class="disk" key={n.name}>
          {describe(n)}
          <Action may="removeNIC" button="Unplug" title={`Remove ${n.name} from ${vm.name}`} text="Its addresses return to the network." method="DELETE" path={() => to("vms", vm.name, "nics", n.name)} />
        </span>
      ))}
      <Action
        may="addNIC"
        button="Add a NIC"
        title={`Add a NIC to ${vm.name}`}
        text="A running guest sees the NIC immediately."
        fields={[
          { name: "network", label: "Network", kind: "choice", value: networks[0]?.name, choices: networks.map((n) => [n.name, n.name]) },
          listField("allow", "Allowed inbound traffic", [], { hint: "Rules such as tcp:22 or tcp:443@10.0.0.0/8. Without any, all traffic is allowed." }),
        ]}
        disabled={networks.length ? undefined : "There is no VM network: create one first"}
        path={() => to("vms", vm.name, "nics")}
        body={(v) => ({ nic: [`network=${v.network}`, ...listOf(v.allow).map((rule) => `allow=${rule}`)].join(",") })}
      />
    </>
  );
}
