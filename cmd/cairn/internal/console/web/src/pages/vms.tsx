import { useContext, useState } from "preact/hooks";
import { Action } from "../action";
import { useKnown } from "../api";
import { bytes } from "../format";
import { go, to } from "../route";
import { Screen } from "../screen";
import { Terminal } from "../terminal";
import type { VM } from "../types";
import { Age, Command, Facts, HostLink, Section, Sentence, State, Table, usePaged, VMLink, VolumeLink } from "../ui";
import { Who } from "../who";
import { CreateVM, useFreeVolumes } from "./vm-create";
import { NICs } from "./vm-nics";

export function VMs() {
  const k = useKnown<VM[]>("/vms");
  const [shown, more] = usePaged(k.data, 100);
  return (
    <Section title="VMs" actions={<CreateVM />}>
      <Age of={k} />
      {k.data?.length === 0 ? (
        <p class="quiet">No VMs yet.</p>
      ) : (
        <Table label="VMs" head={["Name", "State", "Host", "vCPUs", "Memory", "Disks"]}>
          {shown.map((v) => (
            <tr key={v.name}>
              <td>
                <VMLink name={v.name} />
              </td>
              <td>
                <State is={v.state} />
              </td>
              <td>{v.host ? <HostLink name={v.host} /> : "–"}</td>
              <td>{v.cpus}</td>
              <td>{bytes(v.memoryBytes)}</td>
              <td>
                {v.disks.map((d) => (
                  <VolumeLink name={d} />
                ))}
              </td>
            </tr>
          ))}
        </Table>
      )}
      {more}
    </Section>
  );
}

function AddDisk({ vm }: { vm: string }) {
  const free = useFreeVolumes() ?? [];
  return (
    <Action
      may="addDisk"
      button="Add a disk"
      title={`Add a disk to ${vm}`}
      text="A running guest sees the disk immediately."
      fields={[{ name: "volume", label: "Volume", kind: "choice", value: free[0]?.name ?? "", choices: free.map((v) => [v.name, `${v.name} (${bytes(v.sizeBytes)})`]) }]}
      disabled={free.length ? undefined : "There is no unused volume; create one first"}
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
      <div class="title">
        <h1>{v.name}</h1>
        <State is={v.state} />
        <Age of={k} />
      </div>
      <div class="actions">
        {runs ? (
          <>
            <Action may="stopVM" button="Shut down" title={`Shut down ${name}`} fields={[{ name: "force", label: "Force off", kind: "check", hint: "Data that the guest has not written to disk is lost." }]} path={() => at("stop")} body={(x) => ({ force: !!x.force })} />
            <Action may="rebootVM" button="Reboot" title={`Reboot ${name}`} text="The guest shuts down and boots again on the same host." path={() => at("reboot")} />
            <Action may="migrateVM" button="Migrate" title={`Migrate ${name} to another host`} text="The VM keeps running during live migration, apart from a brief pause." path={() => at("migrate")} />
          </>
        ) : v.desired !== "stopped" ? (
          <Action may="stopVM" button="Cancel the start" title={`Cancel the start of ${name}`} text="The VM stops waiting for a host." path={() => at("stop")} body={() => ({})} />
        ) : (
          <>
            <Action may="startVM" button="Start" title={`Start ${name}`} text="The scheduler chooses the host." path={() => at("start")} />
            <Action may="removeVM" button="Remove" danger title={`Remove ${name}`} text="The VM's volumes and their data are kept." confirm={name} method="DELETE" path={() => at()} done={() => go("/vms")} />
          </>
        )}
      </div>
      {(v.why || v.reason) && (
        <p>
          <Sentence text={v.why || v.reason || ""} />
        </p>
      )}
      <Facts
        of={[
          ["Host", v.host ? <HostLink name={v.host} /> : "none"],
          ["vCPUs", v.cpus],
          ["Memory", bytes(v.memoryBytes)],
          [
            "Disks",
            <>
              {v.disks.map((d, n) => (
                <span class="disk">
                  <VolumeLink name={d} />
                  {v.roles?.[d] && ` (${roleNames[v.roles[d]]})`}
                  {n > 0 && !v.roles?.[d] && <Action may="removeDisk" button="Detach" title={`Detach ${d} from ${name}`} text="The guest must release the disk first. The volume is kept." method="DELETE" path={() => at("disks", d)} />}
                </span>
              ))}
              <AddDisk vm={name} />
            </>,
          ],
          ["NICs", <NICs vm={v} />],
          ["Addresses", v.addresses?.join(", ") || "unknown"],
          ["Console in a terminal", <Command text={`cairn vm console ${name}`} />],
        ]}
      />
      {runs && me?.may.startVM && (
        <Section
          title="Console"
          actions={["console", ...(v.display ? ["display"] : [])].map((part) => (
            <button type="button" aria-expanded={open === part} onClick={() => setOpen(open === part ? "" : part)}>
              {open === part ? "Close" : part === "display" ? "Display" : "Serial console"}
            </button>
          ))}
        >
          {open === "console" && <Terminal vm={name} />}
          {open === "display" && <Screen vm={name} />}
          {!open && <p class="quiet">Open the guest's serial console{v.display ? " or graphical display" : ""}.</p>}
        </Section>
      )}
      {v.lastLines && (
        <Section title="Last output">
          <pre>{v.lastLines.join("\n")}</pre>
        </Section>
      )}
    </>
  );
}
