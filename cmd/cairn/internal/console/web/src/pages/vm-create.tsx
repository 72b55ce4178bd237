// The dialog that creates a VM from an image, an installer or an existing volume.
import { Plus } from "lucide-preact";
import type { JSX } from "preact";
import { Action, sizeOf, type Field, type Request, type Values } from "../action";
import { useKnown } from "../api";
import type { Choice } from "../fields";
import { bytes } from "../format";
import { useNamePrefix } from "../page";
import { go, to } from "../route";
import type { Golden, VM, VMNetwork, VolumeRow } from "../types";
import { useTenantField } from "./volumes";

// The value of the field "source" is one of these prefixes, followed by a name.
const imagePrefix = "image:";
const installerPrefix = "installer:";
const volumePrefix = "volume:";

const fromImage = (v: Values): boolean => v.source.startsWith(imagePrefix);
const fromInstaller = (v: Values): boolean => v.source.startsWith(installerPrefix);

/** The value of the field "source" for an image. */
const sourceOf = (i: Golden): string => (/\.iso$/i.test(i.from) ? installerPrefix : imagePrefix) + i.name;

const firmwares: Choice[] = [
  ["", "BIOS"],
  ["uefi", "UEFI"],
  ["uefi-secure", "UEFI with Secure Boot"],
];

function fieldsFor(sources: Choice[], source: string, networks: VMNetwork[]): Field[] {
  const nics: Choice[] = [...networks.map((n): Choice => [n.name, n.name]), ["", "None"]];
  return [
    { name: "source", label: "Boot from", kind: "choice", value: source, choices: sources },
    { name: "size", label: "Disk size in GiB", kind: "number", optional: true, hint: "Leave this empty to keep the image's size.", when: fromImage },
    { name: "disk", label: "Size of the new disk", kind: "size", value: "32 GiB", when: fromInstaller },
    { name: "windows", label: "The guest is Windows", kind: "check", hint: "It gets a SATA disk and an e1000e NIC, which need no drivers.", when: fromInstaller },
    { name: "keys", label: "SSH public keys", kind: "lines", optional: true, hint: "One key on each line. Cloud images have no password.", when: fromImage },
    { name: "userData", label: "cloud-init user data", kind: "lines", optional: true, when: fromImage },
    { name: "cpus", label: "vCPUs", kind: "number", value: "1", half: true },
    { name: "memory", label: "Memory", kind: "size", value: "1 GiB", half: true },
    { name: "network", label: "Network", kind: "choice", value: nics[0][0], choices: nics, half: true },
    { name: "firmware", label: "Firmware", kind: "choice", choices: firmwares, half: true },
    { name: "tpm", label: "TPM 2.0", kind: "check", when: (v) => !!v.firmware },
    { name: "display", label: "Graphical display", kind: "check", when: (v) => !fromInstaller(v) },
  ];
}

function requestFor(v: Values): Record<string, unknown> {
  const machine = {
    name: v.name,
    cpus: Number(v.cpus),
    memoryBytes: sizeOf(v.memory),
    display: !!v.display,
    nics: v.network ? [`network=${v.network}`] : [],
    firmware: v.firmware,
    tpm: !!v.firmware && !!v.tpm,
    tenant: v.tenant,
  };
  const windows = { profile: "windows", timezone: Intl.DateTimeFormat().resolvedOptions().timeZone, bus: "sata", nics: machine.nics.map((n) => `${n},model=e1000e`) };
  if (fromInstaller(v)) return { ...machine, display: true, disks: [v.name], cdroms: [v.source.slice(installerPrefix.length)], ...(v.windows && windows) };
  if (!fromImage(v)) return { ...machine, disks: [v.source.slice(volumePrefix.length)] };
  return {
    ...machine,
    image: v.source.slice(imagePrefix.length),
    sizeBytes: sizeOf(`${v.size} GiB`),
    sshKeys: v.keys.split("\n").filter((line) => line.trim()),
    userData: v.userData,
  };
}

/** An installer needs an empty disk. */
const diskFor = (v: Values): Request | false => fromInstaller(v) && { path: "/volumes", body: { name: v.name, sizeBytes: sizeOf(v.disk), tenant: v.tenant } };

/** A choice among more volumes would be of no use. */
const mostVolumes = 500;

/** The volumes that can become a VM's disk: no images, and none that is attached or belongs to a VM. */
export function useFreeVolumes(): Pick<VolumeRow, "name" | "sizeBytes" | "tenant">[] | undefined {
  const volumes = useKnown<Pick<VolumeRow, "name" | "sizeBytes" | "tenant" | "attachedOn">[]>(`/volumes?limit=${mostVolumes}`).data;
  const images = useKnown<Golden[]>("/images").data;
  const vms = useKnown<VM[]>("/vms").data;
  if (!volumes || !images || !vms) return undefined;
  const taken = new Set([...images.map((i) => i.name), ...vms.flatMap((vm) => vm.disks)]);
  return volumes.filter((v) => !v.attachedOn && !taken.has(v.name));
}

/** The button and its dialog. `image` preselects an image. */
export function CreateVM({ image }: { image?: Golden }): JSX.Element {
  const images = useKnown<Golden[]>("/images").data;
  const free = useFreeVolumes();
  const networks = useKnown<VMNetwork[]>("/networks").data;
  const sources = [
    ...(images ?? []).filter((i) => sourceOf(i).startsWith(imagePrefix)).map((i): Choice => [imagePrefix + i.name, `Image ${i.name} (${bytes(i.sizeBytes)})`]),
    ...(images ?? []).filter((i) => !/\.(qcow2?|vmdk|vhdx?|vdi)(\.\w+)?$/i.test(i.from)).map((i): Choice => [installerPrefix + i.name, `Installer ${i.name} as a CD-ROM`]),
    ...(free ?? []).map((v): Choice => [volumePrefix + v.name, `Volume ${v.name} (${bytes(v.sizeBytes)})`]),
  ];
  const fields = [{ name: "name", label: "Name", value: useNamePrefix() }, ...fieldsFor(sources, image ? sourceOf(image) : (sources[0]?.[0] ?? ""), networks ?? []), useTenantField()];
  const nothing = sources.length ? undefined : "There is no image or unused volume to boot from: import an image first";
  return (
    <Action
      may="createVM"
      primary={!image}
      icon={image ? undefined : Plus}
      button="Create a VM"
      title="Create a VM"
      text="A VM from an image gets a clone of it as its first disk. With an installer, it gets an empty disk."
      fields={fields}
      first={diskFor}
      disabled={images && free && networks ? nothing : "Loading…"}
      path={() => "/vms"}
      body={requestFor}
      done={(_, v) => go(to("vms", v.name))}
    />
  );
}
