import { useContext, useState } from "preact/hooks";
import { Action, sizeOf } from "../action";
import { useKnown } from "../api";
import { bytes } from "../format";
import { go, to } from "../route";
import { Screen } from "../screen";
import { Terminal } from "../terminal";
import type { VM, Volume } from "../types";
import { Age, Command, Facts, HostLink, Section, Sentence, State, Table, usePaged, VMLink, VolumeLink } from "../ui";
import { Who } from "../who";

function Create() {
  const volumes = useKnown<Volume[]>("/volumes?limit=500");
  const free = (volumes.data ?? []).filter((v) => !v.attachedOn);
  return (
    <Action
      may="createVM"
      button="Define a VM"
      title="Define a VM"
      text="It boots from a volume. Images and network cards: `cairn vm create --help`."
      fields={[
        { name: "name", label: "Name" },
        { name: "disk", label: "Boots from", kind: "choice", value: free[0]?.name ?? "", choices: free.map((v) => [v.name, `${v.name} (${bytes(v.sizeBytes)})`]) },
        { name: "cpus", label: "CPUs", kind: "number", value: "1" },
        { name: "memory", label: "Memory", kind: "size", value: "1 GiB" },
        { name: "display", label: "With a screen", kind: "check" },
      ]}
      disabled={free.length ? undefined : "There is no free volume to boot from: create one first"}
      path={() => "/vms"}
      body={(v) => ({ name: v.name, disks: [v.disk], cpus: Number(v.cpus), memoryBytes: sizeOf(v.memory), display: !!v.display })}
      done={(_, v) => go(to("vms", v.name))}
    />
  );
}

export function VMs() {
  const k = useKnown<VM[]>("/vms");
  const [shown, more] = usePaged(k.data, 100);
  return (
    <Section title="VMs" actions={<Create />}>
      <Age of={k} />
      {k.data?.length === 0 ? (
        <p class="quiet">There is none yet.</p>
      ) : (
        <Table label="VMs" head={["Name", "State", "Host", "CPUs", "Memory", "Disks"]}>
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
  const volumes = useKnown<Volume[]>("/volumes?limit=500");
  const free = (volumes.data ?? []).filter((v) => !v.attachedOn);
  return (
    <Action
      may="addDisk"
      button="Add a disk"
      title={`Give ${vm} another disk`}
      text="A running guest sees it at once."
      fields={[{ name: "volume", label: "Volume", kind: "choice", value: free[0]?.name ?? "", choices: free.map((v) => [v.name, `${v.name} (${bytes(v.sizeBytes)})`]) }]}
      disabled={free.length ? undefined : "There is no free volume: create one first"}
      path={() => to("vms", vm, "disks")}
      body={(v) => ({ volume: v.volume })}
    />
  );
}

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
            <Action may="stopVM" button="Shut down" title={`Shut ${name} down`} fields={[{ name: "force", label: "Pull its plug", kind: "check", hint: "What the guest has not written is lost." }]} path={() => at("stop")} body={(x) => ({ force: !!x.force })} />
            <Action may="rebootVM" button="Reboot" title={`Reboot ${name}`} text="Its guest shuts down and boots again, here." path={() => at("reboot")} />
            <Action may="migrateVM" button="Move" title={`Move ${name} to another host`} text="It runs on while it moves, and stands still for a moment." path={() => at("migrate")} />
          </>
        ) : (
          <>
            <Action may="startVM" button="Start" title={`Start ${name}`} text="On the host that fits it best." path={() => at("start")} />
            <Action may="removeVM" button="Remove" danger title={`Remove ${name}`} text="Its volumes stay, with all their data." confirm={name} method="DELETE" path={() => at()} done={() => go("/vms")} />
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
          ["Host", v.host ? <HostLink name={v.host} /> : "none: it is stopped"],
          ["CPUs", v.cpus],
          ["Memory", bytes(v.memoryBytes)],
          [
            "Disks",
            <>
              {v.disks.map((d, n) => (
                <span class="disk">
                  <VolumeLink name={d} />
                  {n > 0 && <Action may="removeDisk" button="Take away" title={`Take ${d} from ${name}`} text="The guest has to let go of it first. The volume stays." method="DELETE" path={() => at("disks", d)} />}
                </span>
              ))}
              <AddDisk vm={name} />
            </>,
          ],
          ["Addresses", v.addresses?.join(", ") || "not known"],
          ["Console in a terminal", <Command text={`cairn vm console ${name}`} />],
        ]}
      />
      {runs && me?.may.startVM && (
        <Section
          title="Console"
          actions={["console", ...(v.display ? ["display"] : [])].map((part) => (
            <button type="button" aria-expanded={open === part} onClick={() => setOpen(open === part ? "" : part)}>
              {open === part ? "Close" : part === "display" ? "Screen" : "Serial console"}
            </button>
          ))}
        >
          {open === "console" && <Terminal vm={name} />}
          {open === "display" && <Screen vm={name} />}
          {!open && <p class="quiet">What the guest shows{v.display ? " on its screen and" : ""} on its serial port, and a keyboard for it.</p>}
        </Section>
      )}
      {v.lastLines && (
        <Section title="What it said last">
          <pre>{v.lastLines.join("\n")}</pre>
        </Section>
      )}
    </>
  );
}
