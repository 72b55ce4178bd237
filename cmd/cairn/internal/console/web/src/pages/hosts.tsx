import { useState } from "preact/hooks";
import { Action } from "../action";
import { useKnown } from "../api";
import { bytes, count, span } from "../format";
import { Rebuilds } from "../rebuilds";
import { go, to } from "../route";
import type { Host, HostDetail, JoinToken, Store, Without } from "../types";
import { Age, Bar, Command, Facts, HostLink, Section, State, Table, usePaged, VMLink, VolumeLink } from "../ui";

export function howIs(h: Host): string {
  const away = h.maintenanceUntil ? "maintenance" : h.drained ? "drained" : "";
  if (!h.up) return h.lastSeenMs >= 0 ? `down for ${span(h.lastSeenMs)}` : "down";
  return away || (h.silent || h.lastSeenMs < 0 ? "unknown: not responding" : "up");
}

/** What is to be done on a new machine, with the token that lets it in. */
function NewHost({ token }: { token: string }) {
  return (
    <Section title="On the new machine">
      <ol class="steps">
        <li>Install the same package as on the other hosts.</li>
        <li>
          Run this command as root within 24 hours. It writes the configuration and starts the host: <Command text={`cairn host join ${token}`} />
        </li>
        <li>
          If the command asks for it, copy the cluster's encryption key from another host: <Command text="scp -p root@HOST:/etc/cairn/volume.key /etc/cairn/volume.key" />
        </li>
      </ol>
      <p>The host appears in the list below once it has joined.</p>
    </Section>
  );
}

export function Hosts() {
  const [token, setToken] = useState("");
  const k = useKnown<Host[]>("/hosts");
  const [shown, more] = usePaged(k.data, 100);
  return (
    <>
    {token && <NewHost token={token} />}
    <Section title="Hosts" actions={<Action may="hostToken" button="Add a host" title="Add a host" text="Create a single-use token with which a new machine can join the cluster." path={() => "/hosts/token"} done={(out) => setToken((out as JoinToken).token)} />}>
      <Age of={k} />
      <Table label="Hosts" head={["Host", "State", "Stores", "Used", "VM capacity"]}>
        {shown.map((h) => {
          const used = h.stores.reduce((n, s) => n + s.usedBytes, 0);
          const capacity = h.stores.reduce((n, s) => n + s.capacityBytes, 0);
          return (
            <tr key={h.name}>
              <td>
                <HostLink name={h.name} />
              </td>
              <td>
                <State is={howIs(h)} />
              </td>
              <td>{h.stores.length}</td>
              <td>
                <Bar part={used} of={capacity} label={`${bytes(used)} of ${bytes(capacity)} used`} /> {bytes(used)} of {bytes(capacity)}
              </td>
              <td>
                {h.cpus} CPUs, {bytes(h.memoryBytes)}
              </td>
            </tr>
          );
        })}
      </Table>
      {more}
    </Section>
    </>
  );
}

/** Which disk a store is on. */
function diskOf(s: Store): string {
  return [s.path || "path unknown", s.model, `serial ${s.serial || "unknown"}`].filter(Boolean).join(", ");
}

/** The steps from a store to a new disk in its place. */
function Replacing({ h, s }: { h: Host; s: Store }) {
  const id = s.id.slice(0, 8);
  const next = h.stores.find((x) => x.id === s.replacedBy);
  return (
    <>
      <h3>Replace the disk of store {id}</h3>
      <ol class="steps">
        <li>{next ? `The new disk is ${diskOf(next)}.` : `Install an empty disk in ${h.name}. Leave the old one in place if it still works.`}</li>
        <li>
          This command moves the replicas to the new disk while the host runs: <Command text={`cairn store replace ${id} ${next?.path ?? "PATH"}`} />
        </li>
        <li>When it says "safe to remove", take out the old disk: {diskOf(s)}.</li>
      </ol>
      {s.retired && !next && (
        <p>
          Without a new disk, a replica can move only to another store of this host, or to a host that has none yet. If there is no such place, it stays, and the overview names its volume.{" "}
          {s.state === "ok" && `${bytes(s.liveBytes)} are left.`}
        </p>
      )}
      {s.retired && <Action may="removeStore" button="Remove the old store" danger title={`Remove store ${id}`} text={`The store must hold no replicas. Its host stops using ${diskOf(s)}.`} confirm={id} method="DELETE" path={() => to("stores", s.id)} />}
    </>
  );
}

/** The steps from a host that is being emptied to a cluster without it. */
function Leaving({ h }: { h: HostDetail }) {
  const left = [h.copies.length && `replicas of ${count(h.copies.length, "volume")}`, h.vms.length && count(h.vms.length, "VM"), h.attached.length && count(h.attached.length, "attached volume")].filter(Boolean);
  return (
    <Section title="Draining">
      <ol class="steps">
        <li>{left.length ? `Wait until the host is empty. Remaining: ${left.join(", ")}. The overview reports anything that cannot be moved.` : "The host is empty."}</li>
        <li>
          On {h.name}: <Command text="systemctl disable --now cairn-host.socket cairn-host" />
        </li>
        <li>Remove the host with the Remove button above.</li>
      </ol>
    </Section>
  );
}

function Stores({ h }: { h: HostDetail }) {
  const [replacing, setReplacing] = useState("");
  return (
    <Section title="Stores">
      <Table label="Stores" head={["Store", "Disk", "State", "Used", "Class", ""]}>
        {h.stores.map((s) => (
          <tr key={s.id}>
            <td>{s.id.slice(0, 8)}</td>
            <td style={{ overflowWrap: "anywhere", whiteSpace: "normal" }}>
              {diskOf(s)}
              {s.drives
                ?.filter((d) => d.state === "warning" || d.state === "failing")
                .map((d) => (
                  <div key={d.device} class="bad">
                    {d.device}: {d.why}
                  </div>
                ))}
            </td>
            <td>
              <State is={s.retired ? `${s.state}, retired` : s.state} />
            </td>
            <td>
              <Bar part={s.usedBytes} of={s.capacityBytes} label={`${bytes(s.usedBytes)} of ${bytes(s.capacityBytes)} used`} /> {bytes(s.usedBytes)} of {bytes(s.capacityBytes)}
            </td>
            <td>{s.class}</td>
            <td>
              {!s.retired && (
                <button type="button" onClick={() => setReplacing(s.id)}>
                  Replace the disk
                </button>
              )}{" "}
              <Action
                may="retireStore"
                button={s.retired ? "Resume" : "Drain"}
                title={s.retired ? `Resume store ${s.id.slice(0, 8)}` : `Drain store ${s.id.slice(0, 8)}`}
                text={s.retired ? "The store receives new data again." : `The replicas on ${diskOf(s)} move to other stores while volumes stay online. Those that fit nowhere else stay until you add a disk.`}
                path={() => to("stores", s.id, "retire")}
                body={() => (s.retired ? { undo: true } : {})}
              />
            </td>
          </tr>
        ))}
      </Table>
      {h.stores
        .filter((s) => s.retired || s.id === replacing)
        .map((s) => (
          <Replacing key={s.id} h={h} s={s} />
        ))}
      <h3>Add a disk</h3>
      <Command text={`cairn store add PATH --host ${h.name}`} />
    </Section>
  );
}

/** What if this machine goes away now. */
export function Loss({ name }: { name: string }) {
  const k = useKnown<Without[]>(`${to("hosts", name)}/without`);
  const worst = (k.data ?? []).filter((w) => w.copiesLeft === 0);
  const [shown, more] = usePaged(k.data, 20);
  return (
    <>
      <Age of={k} />
      {k.data && (
        <p>
          <b class={worst.length ? "bad" : ""}>
            {worst.length ? `${count(worst.length, "volume")} would have no in-sync replica left.` : k.data.length ? "Every volume would still have an in-sync replica." : "No volume would be affected."}
          </b>{" "}
          {k.data.some((w) => w.attachedThere) && "Volumes attached to this host would have to be attached to another one."}
        </p>
      )}
      {!!k.data?.length && (
        <Table label="Affected volumes" head={["Volume", "Minimum replicas left", "Attached to this host"]}>
          {shown.map((w) => (
            <tr key={w.volume}>
              <td>
                <VolumeLink name={w.volume} />
              </td>
              <td class={w.copiesLeft ? "" : "bad"}>{w.copiesLeft}</td>
              <td>{w.attachedThere ? "yes" : "–"}</td>
            </tr>
          ))}
        </Table>
      )}
      {more}
    </>
  );
}

function Some({ names }: { names: string[] }) {
  const [shown, more] = usePaged(names, 50);
  return (
    <>
      {names.length ? shown.map((v) => <VolumeLink name={v} />) : "none"}
      {more}
    </>
  );
}

export function HostPage({ name }: { name: string }) {
  const [asked, setAsked] = useState(false);
  const k = useKnown<HostDetail>(to("hosts", name));
  const h = k.data;
  if (!h) return <Age of={k} />;
  const at = (...more: string[]) => to("hosts", name, ...more);
  const away = h.drained || !!h.maintenanceUntil;
  return (
    <>
      <div class="title">
        <h1>{h.name}</h1>
        <State is={howIs(h)} />
        <Age of={k} />
      </div>
      <div class="actions">
        {away ? (
          <Action may="resumeHost" button="Resume" title={`Resume ${name}`} text="The host receives new data and VMs again." path={() => at("resume")} />
        ) : (
          <>
            <Action
              may="awayHost"
              button="Maintenance"
              title={`Put ${name} into maintenance`}
              text="Use this for an upgrade or a reboot. VMs migrate to other hosts, and the host's replicas are not rebuilt elsewhere during maintenance."
              fields={[
                { name: "for", label: "Duration", value: "30m", hint: "For example, 30m or 2h" },
                { name: "keep", label: "Keep VMs on this host and restart them here", kind: "check" },
              ]}
              path={() => at("maintenance")}
              body={(v) => ({ for: v.for, keepVMs: !!v.keep })}
            />
            <Action may="drainHost" button="Drain" title={`Drain ${name}`} text="Use this before you remove the host. All VMs and replicas move to other hosts, which can take hours." path={() => at("drain")} confirm={name} danger />
          </>
        )}
        <Action may="removeHost" button="Remove" danger title={`Remove ${name}`} text="The host is removed from the cluster. It must be drained first." confirm={name} method="DELETE" path={() => at()} done={() => go("/hosts")} />
      </div>
      <Facts
        of={[
          ["Addresses", `data ${h.dataAddr}, control ${h.controlAddr}`],
          ["VM capacity", `${h.cpus} CPUs, ${bytes(h.memoryBytes)}`],
        ]}
      />
      {h.drained && <Leaving h={h} />}
      <Stores h={h} />
      <Rebuilds host={name} />
      <Section title="Impact if this host fails" actions={!asked && <button type="button" onClick={() => setAsked(true)}>Analyze</button>}>
        {asked && <Loss name={name} />}
      </Section>
      <Section title="On this host">
        <Facts
          of={[
            ["VMs", h.vms.length ? h.vms.map((v) => <VMLink name={v} />) : "none"],
            ["Attached volumes", <Some names={h.attached} />],
            ["Replicas of", <Some names={h.copies.map((c) => c.volume)} />],
          ]}
        />
      </Section>
    </>
  );
}
