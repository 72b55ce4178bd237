// The dialog that declares a host lost. Its request accepts only the loss that it has shown.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { ActionOf, Values } from "../action";
import { act } from "../api";
import { to } from "../route";
import type { HostLoss } from "../types";
import { Trouble, usePaged } from "../ui";

type Affected = HostLoss["volumes"][number];

const outcomes: Record<string, string> = {
  rebuild: "is rebuilt from its other replicas",
  recover: "is recovered from what is left",
  wait: "has to wait for another host",
  delete: "cannot be recovered: restore it from a backup",
};

const harmed = (v: Affected): boolean => v.action !== "rebuild" || !!v.failure;

function describe(v: Affected): string {
  const also = [...(v.snapshots ?? []), ...(v.clones ?? [])];
  return [outcomes[v.action] ?? v.action, v.detach && "it is detached from the host", v.loss, also.length && `this also affects ${also.join(", ")}`, v.failure].filter(Boolean).join("; ");
}

function Outcomes({ of }: { of: HostLoss }): JSX.Element {
  const [unharmed, more] = usePaged(of.volumes.filter((v) => !harmed(v)), 20);
  return (
    <div class="preview" role="status" tabIndex={0}>
      {of.token && !of.declared && <p class="bad">This loses data. If the host or its disks can still be brought back, do that instead.</p>}
      {!of.volumes.length && <p>No volume is affected.</p>}
      {[...of.volumes.filter(harmed), ...unharmed].map((v) => (
        <p key={v.volume} class={harmed(v) ? "bad" : ""}>
          <b>{v.volume}</b> {describe(v)}
        </p>
      ))}
      {more}
    </div>
  );
}

function Review({ host, set }: { host: string; set: (more: Values) => void }): JSX.Element {
  const [shown, show] = useState(<p role="status">Checking what this would do…</p>);
  useEffect(() => {
    act<HostLoss>("POST", to("hosts", host, "lost"), { dryRun: true }, true).then(
      ({ out }) => {
        show(out ? <Outcomes of={out} /> : <Trouble text="The check takes too long for this dialog. Run the command below instead." />);
        set({ accept: out?.token ?? "" });
      },
      (e: Error) => show(<Trouble text={e.message} />),
    );
  }, []);
  return shown;
}

export const loseHost = (name: string): ActionOf => ({
  may: "loseHost",
  button: "Declare lost",
  title: `Declare ${name} lost`,
  text: "Use this if the host and its disks will not return. The cluster stops waiting for it, and rebuilds its replicas on other hosts.",
  danger: true,
  confirm: name,
  review: (set) => <Review host={name} set={set} />,
  path: () => to("hosts", name, "lost"),
  body: (v) => (v.accept ? { accept: v.accept } : {}),
  result: (out) => (out as HostLoss).volumes.some(harmed) && <Outcomes of={out as HostLoss} />,
});
