// The metadata nodes, and the versions that the cluster's machines run.
import { Plus } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { Action } from "../action";
import { useKnown } from "../api";
import { bytes, count } from "../format";
import { listField, listOf } from "../lists";
import { Heading } from "../page";
import { to } from "../route";
import { DataTable, partOf, type Column } from "../table";
import type { JoinToken, MetaNode, Summary } from "../types";
import { Command, Section, State } from "../ui";

const decline = listField("decline", "Safe defaults to go without", [], { hint: "If the cluster lacks any, the refusal names them." });

const joining = (replaces?: string) => (out: unknown): ComponentChildren => [
  "Install the same package on the new machine, and run this command there as root within a day:",
  <Command key="command" text={`cairn meta join ${(out as JoinToken).token}${replaces ? ` --replace ${replaces}` : ""}`} />,
];

const columns: Column<MetaNode>[] = [
  { title: "Name", value: (n) => n.id || n.addr },
  { title: "State", value: (n) => n.state, cell: (n) => <State is={n.state.toLowerCase()} /> },
  { title: "Role", style: "minor", value: (n) => (n.tiebreaker ? `${n.role}, tiebreaker` : n.role) },
  { title: "Address", style: "minor", value: (n) => n.addr },
  { title: "Applied", style: "number minor", value: (n) => n.applied, cell: (n) => (n.applied ? n.applied.toLocaleString("en") : "–") },
  { title: "Free space", style: "number minor", value: (n) => n.freeBytes, cell: (n) => (n.freeBytes ? bytes(n.freeBytes) : "–") },
  { title: "Commit", style: "minor", value: (n) => n.program },
  {
    title: "",
    cell: (n) => (
      <>
        {n.state === "unreachable" && <Action may="metaToken" button="Replace" title={`Replace ${n.id}`} text="Create a token with which a new machine takes this node's place." path={() => "/meta/token"} result={joining(n.id)} />}
        <Action may="removeMetaNode" button="Remove" danger title={`Remove ${n.id}`} text="The node can never rejoin with its present directory. This is refused if too few of the others are reachable." confirm={n.id} method="DELETE" path={() => to("meta", n.id)} />
      </>
    ),
  },
];

interface Version {
  program: string;
  nodes: string[];
  hosts: string[];
}

function versionsOf(s: Summary): Version[] {
  const programs = new Set([...s.meta, ...s.hosts].map((m) => m.program));
  return [...programs].map((program) => ({ program, nodes: s.meta.filter((m) => m.program === program).map((m) => m.id), hosts: s.hosts.filter((h) => h.program === program).map((h) => h.name) }));
}

const some = (names: string[], noun: string): string => (names.length > 6 ? count(names.length, noun) : names.join(", "));

const versionColumns: Column<Version>[] = [
  { title: "Commit", value: (v) => v.program || "unknown" },
  { title: "Metadata nodes", style: "wide", value: (v) => some(v.nodes, "node") },
  { title: "Hosts", style: "wide", value: (v) => some(v.hosts, "host") },
];

export function Nodes(): JSX.Element {
  const k = useKnown<Summary>("/summary");
  const reached = (k.data?.meta ?? []).filter((m) => m.stateVersionKnown);
  const inUse = Math.max(0, ...reached.map((m) => m.stateVersionInUse));
  const pending = reached.some((m) => m.stateVersionKnown > inUse);
  return (
    <>
      <Heading title="Metadata nodes" text="They replicate the cluster's metadata with Raft. Changes need a majority of them, so use 1, 3 or 5.">
        <Action may="metaToken" primary icon={Plus} button="Add a node" title="Add a metadata node" text="Create a single-use token with which a new machine can join." path={() => "/meta/token"} result={joining()} />
      </Heading>
      <section>
        <DataTable label="Metadata nodes" plain known={partOf(k, (s) => s.meta)} columns={columns} id={(n) => n.id || n.addr} empty={null} />
      </section>
      <Section
        title="Versions"
        actions={pending && <Action may="finishUpgrade" button="Finish the upgrade" danger title="Finish the upgrade" text="This enables the new release's features. Earlier releases cannot run the cluster afterwards." fields={[decline]} confirm="finish" path={() => "/upgrade/finish"} body={(v) => ({ decline: listOf(v.decline) })} />}
      >
        <DataTable label="Versions" plain known={partOf(k, versionsOf)} columns={versionColumns} id={(v) => v.program} empty={null} />
        {inUse > 0 && (
          <p class="quiet">
            The cluster uses state version {inUse}
            {pending ? ". An upgrade is not finished, and can still be rolled back." : ", the newest that its nodes support."}
          </p>
        )}
      </Section>
    </>
  );
}
