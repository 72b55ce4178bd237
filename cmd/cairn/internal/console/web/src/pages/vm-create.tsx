// The dialog that creates a VM from an image or from an existing volume.
import type { JSX } from "preact";
import { Action, sizeOf, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { bytes } from "../format";
import { go, to } from "../route";
import type { Golden, VM, VMNetwork, Volume } from "../types";

type Choice = [string, string];

// The value of the field "source" is one of these prefixes, followed by a name.
const imagePrefix = "image:";
const volumePrefix = "volume:";

const fromImage = (v: Values): boolean => v.source.startsWith(imagePrefix);

const firmwares: Choice[] = [
  ["", "BIOS"],
  ["uefi", "UEFI"],
  ["uefi-secure", "UEFI with Secure Boot"],
];

function fieldsFor(sources: Choice[], source: string, networks: VMNetwork[]): Field[] {
  const nics: Choice[] = [...networks.map((n): Choice => [n.name, n.name]), ["", "None"]];
  return [
    { name: "name", label: "Name" },
    { name: "source", label: "Boot from", kind: "choice", value: source, choices: sources },
    { name: "size", label: "Disk size in GiB", kind: "number", optional: true, hint: "Leave this empty to keep the image's size.", when: fromImage },
    { name: "keys", label: "SSH public keys", kind: "lines", optional: true, hint: "One key on each line. Cloud images have no password.", when: fromImage },
    { name: "userData", label: "cloud-init user data", kind: "lines", optional: true, when: fromImage },
    { name: "cpus", label: "vCPUs", kind: "number", value: "1" },
    { name: "memory", label: "Memory", kind: "size", value: "1 GiB" },
    { name: "network", label: "Network", kind: "choice", value: nics[0][0], choices: nics },
    { name: "firmware", label: "Firmware", kind: "choice", choices: firmwares },
    { name: "tpm", label: "TPM 2.0", kind: "check", when: (v) => !!v.firmware },
    { name: "display", label: "Graphical display", kind: "check" },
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
  };
  if (!fromImage(v)) return { ...machine, disks: [v.source.slice(volumePrefix.length)] };
  return {
    ...machine,
    image: v.source.slice(imagePrefix.length),
    sizeBytes: sizeOf(`${v.size} GiB`),
    sshKeys: v.keys.split("\n").filter((line) => line.trim()),
    userData: v.userData,
  };
}

/** The volumes that can become a VM's disk: no images, and none that is attached or belongs to a VM. */
export function useFreeVolumes(): Volume[] | undefined {
  const volumes = useKnown<Volume[]>("/volumes?limit=500").data;
  const images = useKnown<Golden[]>("/images").data;
  const vms = useKnown<VM[]>("/vms").data;
  if (!volumes || !images || !vms) return undefined;
  const taken = new Set([...images.map((i) => i.name), ...vms.flatMap((vm) => vm.disks)]);
  return volumes.filter((v) => !v.attachedOn && !taken.has(v.name));
}

/** The button and its dialog. `image` preselects an image. */
export function CreateVM({ image }: { image?: string }): JSX.Element {
  const images = useKnown<Golden[]>("/images").data;
  const free = useFreeVolumes();
  const networks = useKnown<VMNetwork[]>("/networks").data;
  const sources = [
    ...(images ?? []).map((i): Choice => [imagePrefix + i.name, `Image ${i.name} (${bytes(i.sizeBytes)})`]),
    ...(free ?? []).map((v): Choice => [volumePrefix + v.name, `Volume ${v.name} (${bytes(v.sizeBytes)})`]),
  ];
  const nothing = sources.length ? undefined : "There is no image or unused volume to boot from: import an image first";
  return (
    <Action
      may="createVM"
      button="Create a VM"
      title="Create a VM"
      text="A VM from an image gets a clone of it as its first disk."
      fields={fieldsFor(sources, image ? imagePrefix + image : (sources[0]?.[0] ?? ""), networks ?? [])}
      disabled={images && free && networks ? nothing : "Loading…"}
      path={() => "/vms"}
      body={requestFor}
      done={(_, v) => go(to("vms", v.name))}
    />
  );
}
