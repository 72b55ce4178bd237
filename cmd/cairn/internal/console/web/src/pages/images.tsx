// The base images from which VMs are created.
import { Disc3, Link as LinkIcon, Upload } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type Field } from "../action";
import { useKnown } from "../api";
import { bytes } from "../format";
import { listField, listOf } from "../lists";
import { Ago, Empty, Heading, timeOf, useNamePrefix } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { Golden } from "../types";
import { CreateVM } from "./vm-create";

const checksum: Field = { name: "sha256", label: "SHA-256 checksum", optional: true, hint: "The import fails if the file has another checksum." };
const format: Field = { name: "format", label: "Format", optional: true, hint: "Such as qcow2 or raw, if the suffix of the file's name does not say it." };

function Add({ existing }: { existing: Golden[] }): JSX.Element {
  const name: Field = { name: "name", label: "Name", value: useNamePrefix(), invalid: (n) => (existing.some((i) => i.name === n) ? "An image of this name exists." : "") };
  return (
    <>
      <Action
        may="importImage"
        icon={LinkIcon}
        button="Import from a URL"
        title="Import an image"
        text="A host downloads the file."
        fields={[name, { name: "url", label: "URL", hint: "An HTTP or HTTPS address of a disk image, such as a qcow2 cloud image." }, format, checksum]}
        path={() => "/images"}
        body={(v) => ({ name: v.name, url: v.url, format: v.format, sha256: v.sha256 })}
      />
      <Action
        may="uploadImage"
        primary
        icon={Upload}
        button="Upload an image"
        title="Upload an image"
        text="Keep this dialog open until the upload has ended."
        fields={[name, { name: "file", label: "File", kind: "file", hint: "A raw disk image or an ISO installer. Administrators can also upload qcow2 and other formats." }, format, checksum]}
        method="PUT"
        path={(v) => `${to("images", v.name || "NAME")}?${new URLSearchParams({ file: v.file, format: v.format, sha256: v.sha256 })}`}
      />
    </>
  );
}

const sharedWith = (i: Golden): string => (i.sharedWith?.includes("*") ? "all tenants" : (i.sharedWith?.join(", ") ?? ""));

function Buttons({ i }: { i: Golden }): JSX.Element {
  const at = (...more: string[]): string => to("images", i.name, ...more);
  return (
    <>
      <CreateVM image={i} />
      {i.sharedWith?.length ? (
        <Action may="unshareImage" button="Unshare" title={`Stop sharing ${i.name}`} text="The tenants' clones keep working." method="DELETE" path={() => at("share")} />
      ) : (
        <Action
          may="shareImage"
          button="Share"
          title={`Share ${i.name} with tenants`}
          text="They can create VMs from it, and so read all its data."
          fields={[{ name: "all", label: "All tenants, including future ones", kind: "check" }, listField("tenants", "Tenants", [], { when: (v) => !v.all })]}
          path={() => at("share")}
          body={(v) => (v.all ? { all: true } : { tenants: listOf(v.tenants) })}
        />
      )}
      <Action may="removeImage" button="Remove" danger title={`Remove the image ${i.name}`} text="You can undelete it for a day." disabled={i.clones.length ? "Its clones still read from it" : undefined} method="DELETE" path={() => at()} />
    </>
  );
}

const columns: Column<Golden>[] = [
  { title: "Name", value: (i) => i.name },
  { title: "Size", style: "number", value: (i) => i.sizeBytes, cell: (i) => bytes(i.sizeBytes) },
  { title: "Source", style: "minor", value: (i) => i.from },
  { title: "Imported", style: "minor", value: (i) => timeOf(i.created), cell: (i) => <Ago time={i.created} /> },
  { title: "Clones", style: "number minor", value: (i) => i.clones.length },
  { title: "Shared with", style: "minor", value: sharedWith },
  { title: "", cell: (i) => <Buttons i={i} /> },
];

export function Images(): JSX.Element {
  const k = useKnown<Golden[]>("/images");
  return (
    <>
      <Heading title="Images" text="VMs get clones of an image, so no data is copied.">
        <Add existing={k.data ?? []} />
      </Heading>
      <section>
        <DataTable label="Images" known={k} columns={columns} id={(i) => i.name} empty={<Empty icon={Disc3} title="No images yet">Upload a cloud image or an installer, or import one from a URL.</Empty>} />
      </section>
    </>
  );
}
