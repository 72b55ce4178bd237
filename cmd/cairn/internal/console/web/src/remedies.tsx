// Turns the commands that a finding suggests into buttons.
import type { JSX } from "preact";
import { Action, type ActionOf } from "./action";
import { replaceDisk } from "./pages/disks";
import { loseHost } from "./pages/host-lost";
import { recoverVolume } from "./pages/volume-recover";
import { to } from "./route";
import type { Finding } from "./types";
import { Link } from "./ui";

const simple = (may: string, button: string, path: string, more: Partial<ActionOf> = {}): ActionOf => ({ may, button, title: button, path: () => path, ...more });

/** Commands, without "cairn", and the dialogs that do the same. */
const remedies: [RegExp, (name: string, more: string) => ActionOf][] = [
  [/^host resume (\S+)$/, (n) => simple("resumeHost", `Resume ${n}`, to("hosts", n, "resume"))],
  [/^host maintenance (\S+) --end$/, (n) => simple("resumeHost", `End the maintenance of ${n}`, to("hosts", n, "resume"))],
  [/^host lost ([^A-Z\s]\S*)$/, (n) => loseHost(n)],
  [/^store replace ([0-9a-f]+) \S/, (n) => replaceDisk(n)],
  [/^store drain ([0-9a-f]+)$/, (n) => simple("retireStore", "Drain the disk", to("stores", n, "retire"), { text: "Its replicas move to other disks while the volumes stay online." })],
  [
    /^store drain ([0-9a-f]+) --accept-loss$/,
    (n) => simple("retireStore", "Give up unreadable blocks", to("stores", n, "retire"), { body: () => ({ acceptLoss: true }), danger: true, confirm: n, text: "This drains the disk, and loses data: a block that no replica can read returns an I/O error until it is overwritten. It needs the admin role." }),
  ],
  [/^store resume ([0-9a-f]+)$/, (n) => simple("resumeStore", "Return the disk to service", to("stores", n, "resume"))],
  [/^store rm ([0-9a-f]+)$/, (n) => simple("removeStore", "Remove the disk", to("stores", n), { method: "DELETE", danger: true })],
  [/^volume attach (\S+)$/, (n) => simple("attachVolume", `Attach ${n}`, to("volumes", n, "attach"))],
  [
    /^volume attach (\S+) --takeover$/,
    (n) => simple("attachVolume", `Serve ${n} elsewhere`, to("volumes", n, "attach"), { body: () => ({ takeover: true }), text: "Its present host is fenced, and its clients must connect to the new host. The disks of a VM need no takeover: they move when the VM restarts." }),
  ],
  [/^volume recover ([^A-Z\s]\S*)$/, (n) => ({ ...recoverVolume(n), button: `Recover ${n}` })],
  [/^volume trust ([^-]\S*)$/, (n) => simple("trustVolume", `Trust ${n}`, to("volumes", n, "trust"))],
  [/^vm start (\S+)$/, (n) => simple("startVM", `Start ${n}`, to("vms", n, "start"))],
  [/^protect (run|drill|resume) (\S+)$/, (verb, n) => simple(`${verb}Policy`, { run: `Run ${n} now`, drill: `Start a drill of ${n}` }[verb] ?? `Resume ${n}`, to("policies", n, verb))],
  [/^task resume$/, () => simple("resumeTasks", "Resume tasks and policies", "/tasks/resume", { text: "Do this only if the cluster from which the metadata backup was made no longer runs." })],
  [/^task cancel (\d+)$/, (n) => simple("cancelTask", `Cancel task ${n}`, to("tasks", n, "cancel"), { danger: true })],
];

/** The page for each kind of object: the first word of its path, and what its link calls it. */
const pages: Record<string, [string, string]> = {
  meta: ["nodes", "the metadata nodes"],
  stores: ["disks", "the disks"],
  network: ["map", "the map"],
  tasks: ["events", "the events"],
  audit: ["audit", "the audit log"],
  vms: ["vms", "the VMs"],
};

function PageLink({ object }: { object: string }): JSX.Element {
  const [kind, name] = object.split("/");
  const [path, title] = pages[kind] ?? [kind, `the ${kind}`];
  return (
    <Link to={name ? to(path, name) : to(path)} class="button">
      Open {!name ? title : kind === "stores" ? "the disk" : name}
    </Link>
  );
}

export function Remedies({ of }: { of: Finding }): JSX.Element {
  const commands = new Set([...(of.next ?? "").matchAll(/`cairn ([^`]+)`/g)].map((m) => m[1]));
  const actions = [...commands].flatMap((command) =>
    remedies.flatMap(([pattern, dialog]) => {
      const m = pattern.exec(command);
      return m ? [<Action key={command} {...dialog(m[1], m[2])} />] : [];
    }),
  );
  return (
    <div class="actions">
      {actions}
      <PageLink object={of.object || of.cause || "volumes"} />
    </div>
  );
}
