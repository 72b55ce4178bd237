// The dialogs that change a VM, and its CD-ROM drives.
import { KeyRound, Pencil } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { changed, choice, choicesOf, sizeText, type Body } from "../fields";
import { listField, listOf } from "../lists";
import { to } from "../route";
import type { Golden, VM } from "../types";

function fieldsFor(vm: VM): Field[] {
  const stopped = (): boolean => vm.desired === "stopped";
  const has = (role: string): boolean => Object.values(vm.roles ?? {}).includes(role);
  return [
    { name: "cpus", label: "vCPUs", kind: "number", half: true, value: String(vm.cpus) },
    { name: "memoryBytes", label: "Memory", kind: "size", half: true, value: sizeText(vm.memoryBytes) },
    choice("restart", "Restart if QEMU exits", [["always", "Always"], ["on-failure", "After a failure"], ["never", "Never"]], { value: vm.restart, half: true }),
    choice("display", "Display", [["", "Serial console only"], ["vnc", "Graphical"]], { value: vm.display ?? "", half: true }),
    listField("boot", "Boot first from", vm.boot, { hint: "Volumes, drives such as cdrom0, and NICs such as nic0." }),
    choice("firmware", "Firmware", [["", `Unchanged (${has("firmware") ? "UEFI" : "BIOS"})`], ["bios", "BIOS"], ["uefi", "UEFI"], ["uefi-secure", "UEFI with Secure Boot"]], { when: stopped }),
    { name: "tpm", label: "TPM 2.0", kind: "check", value: has("tpm") ? "yes" : "", when: stopped },
  ];
}

export function EditVM({ vm }: { vm: VM }): JSX.Element {
  const fields = fieldsFor(vm);
  const body = (v: Values): Body => {
    const some = changed(fields, v);
    return "boot" in some ? { ...some, boot: listOf(v.boot) } : some;
  };
  return (
    <>
      <Action may="setVM" icon={Pencil} button="Edit" title={`Edit ${vm.name}`} text="What cannot change while the VM runs applies from its next start." fields={fields} path={() => to("vms", vm.name)} body={body} />
      {Object.values(vm.roles ?? {}).includes("seed") && (
        <Action
          may="setCloudInit"
          icon={KeyRound}
          button="SSH keys"
          title={`Replace the SSH keys of ${vm.name}`}
          text="The guest gets them at its next boot."
          fields={[{ name: "keys", label: "SSH public keys", kind: "lines", hint: "One key on each line." }]}
          path={() => to("vms", vm.name, "cloud-init")}
          body={(v) => ({ sshKeys: v.keys.split("\n").filter((line) => line.trim()) })}
        />
      )}
    </>
  );
}

export function Drives({ vm }: { vm: VM }): JSX.Element {
  const images = (useKnown<Golden[]>("/images").data ?? []).map((i) => i.name);
  const at = (verb: string): string => to("vms", vm.name, "cdrom", verb);
  return (
    <>
      {vm.cdroms?.map((drive) => (
        <span class="disk" key={drive.name}>
          {drive.name}: {drive.volume ?? "empty"}
          {drive.volume ? (
            <Action may="ejectDisc" button="Eject" title={`Eject the disc from ${drive.name}`} path={() => at("eject")} body={() => ({ drive: drive.name })} />
          ) : (
            <Action may="insertDisc" button="Insert" title={`Insert a disc into ${drive.name}`} fields={[choice("image", "ISO image", choicesOf(images))]} disabled={images.length ? undefined : "There is no image"} path={() => at("insert")} body={(v) => ({ drive: drive.name, image: v.image })} />
          )}
        </span>
      ))}
    </>
  );
}
