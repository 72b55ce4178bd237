import { useContext, useState } from "preact/hooks";
import { Action, sizeOf, type ActionOf } from "../action";
import { useKnown } from "../api";
import { bytes, moment } from "../format";
import { go, to } from "../route";
import type { Volume } from "../types";
import { Age, HostLink, Section, State, Table, usePaged, VolumeLink } from "../ui";
import { Who } from "../who";

const page = 100;

export const createVolume = (): ActionOf => ({
  may: "createVolume",
  button: "Create a volume",
  title: "Create a volume",
  text: "It takes space only for what is written. Each copy lies on another host.",
  fields: [
    { name: "name", label: "Name" },
    { name: "size", label: "Size", kind: "size", value: "10 GiB", hint: "It can grow at any time." },
    { name: "replicas", label: "Copies", kind: "choice", value: "0", choices: [["0", "3, or as many as there is room for"], ["1", "1: lost with its disk"], ["2", "2"], ["3", "3"], ["4", "4"], ["5", "5"]] },
    { name: "encrypted", label: "Encrypt it", kind: "check" },
  ],
  path: () => "/volumes",
  body: (v) => ({ name: v.name, sizeBytes: sizeOf(v.size), ...(v.replicas !== "0" && { replicas: Number(v.replicas) }), ...(v.encrypted && { encryptedWith: "default" }) }),
  done: (_, v) => go(to("volumes", v.name)),
});

export function Volumes() {
  const me = useContext(Who);
  const [search, setSearch] = useState("");
  const [befores, setBefores] = useState<number[]>([0]);
  const after = befores[befores.length - 1];
  const k = useKnown<Volume[]>(`/volumes?limit=${page + 1}&after=${after}&search=${encodeURIComponent(search)}`);
  const all = k.data ?? [];
  return (
    <Section title={me?.tenant ? `Volumes of ${me.tenant}` : "Volumes"} actions={<Action {...createVolume()} />}>
      <div class="row">
        <input type="search" aria-label="Only names with" placeholder="Only names with…" value={search} onInput={(e) => (setSearch(e.currentTarget.value), setBefores([0]))} />
        <Age of={k} />
      </div>
      {k.data && all.length === 0 ? (
        <p class="quiet">{search ? "No name has this in it." : "There is no volume yet."}</p>
      ) : (
        <Table label="Volumes" head={["Name", "Health", "State", "Size", "Allocated", "Copies", "Attached on"]}>
          {all.slice(0, page).map((v) => (
            <tr key={v.id}>
              <td>
                <VolumeLink name={v.name} />
              </td>
              <td title={v.healthReason}>
                <State is={v.health ?? "unknown"} />
              </td>
              <td>{v.state}</td>
              <td>{bytes(v.sizeBytes)}</td>
              <td>{bytes(v.allocatedBytes)}</td>
              <td>{v.replicas}</td>
              <td>{v.attachedOn ? <HostLink name={v.attachedOn} /> : "–"}</td>
            </tr>
          ))}
        </Table>
      )}
      <div class="actions">
        {befores.length > 1 && (
          <button type="button" onClick={() => setBefores(befores.slice(0, -1))}>
            Before
          </button>
        )}
        {all.length > page && (
          <button type="button" onClick={() => setBefores([...befores, all[page - 1].id])}>
            Next {page}
          </button>
        )}
      </div>
    </Section>
  );
}

export function Removed() {
  const k = useKnown<Volume[]>("/volumes?deleted=true");
  const [shown, more] = usePaged(k.data, page);
  return (
    <Section title="Removed volumes">
      <p>A removed volume can be had back, with all its data, until it is purged.</p>
      <Age of={k} />
      {k.data?.length === 0 ? (
        <p class="quiet">There is none.</p>
      ) : (
        <Table label="Removed volumes" head={["Name", "Size", "Removed", "Purged at", ""]}>
          {shown.map((v) => (
            <tr key={v.id}>
              <td>{v.name}</td>
              <td>{bytes(v.sizeBytes)}</td>
              <td>{moment(v.deleted ?? "")}</td>
              <td>{moment(v.purgeAt ?? "")}</td>
              <td>
                <Action may="undeleteVolume" button="Bring back" title={`Bring ${v.name} back`} path={() => to("volumes", `id:${v.id}`, "undelete")} done={() => go(to("volumes", v.name))} />
              </td>
            </tr>
          ))}
        </Table>
      )}
      {more}
    </Section>
  );
}
