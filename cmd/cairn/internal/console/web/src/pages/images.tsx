// The base images from which VMs are created.
import type { JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { bytes, moment } from "../format";
import { to } from "../route";
import type { Golden } from "../types";
import { Age, Section, Table, usePaged } from "../ui";
import { CreateVM } from "./vm-create";

function Import(): JSX.Element {
  return (
    <Action
      may="importImage"
      button="Import an image"
      title="Import an image"
      text="A host downloads the file. To import a file from your machine, run `cairn image import NAME FILE`."
      fields={[
        { name: "name", label: "Name" },
        { name: "url", label: "URL", hint: "An HTTP or HTTPS address of a disk image, such as a qcow2 cloud image." },
        { name: "sha256", label: "SHA-256 checksum", optional: true, hint: "The import fails if the file has another checksum." },
      ]}
      path={() => "/images"}
      body={(v) => ({ name: v.name, url: v.url, sha256: v.sha256 })}
    />
  );
}

export function Images(): JSX.Element {
  const k = useKnown<Golden[]>("/images");
  const [shown, more] = usePaged(k.data, 100);
  return (
    <Section title="Images" actions={<Import />}>
      <Age of={k} />
      {k.data?.length === 0 ? (
        <p class="quiet">No images yet. Import a cloud image to create VMs from it.</p>
      ) : (
        <Table label="Images" head={["Name", "Size", "Imported", "Clones", ""]}>
          {shown.map((i) => (
            <tr key={i.name}>
              <td>{i.name}</td>
              <td>{bytes(i.sizeBytes)}</td>
              <td>{moment(i.created)}</td>
              <td>{i.clones.length}</td>
              <td>
                <div class="actions">
                  <CreateVM image={i.name} />
                  <Action
                    may="removeImage"
                    button="Remove"
                    danger
                    title={`Remove the image ${i.name}`}
                    text="You can undelete it for a day."
                    disabled={i.clones.length ? "Its clones still read from it" : undefined}
                    method="DELETE"
                    path={() => to("images", i.name)}
                  />
                </div>
              </td>
            </tr>
          ))}
        </Table>
      )}
      {more}
    </Section>
  );
}
