// The dialog that recovers a volume. Its request accepts only the loss that it has shown.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { ActionOf, Values } from "../action";
import { act, get, useKnown } from "../api";
import { bytes, count, moment } from "../format";
import { to } from "../route";
import type { Range, Recovery, RecoveryReplica, Task, Volume } from "../types";
import { Trouble } from "../ui";

/** Changes nothing. The comparison of a large volume goes on as a task. */
async function compare(volume: string, without: string[], signal: AbortSignal): Promise<Recovery> {
  const { out, goesOn } = await act<Recovery>("POST", to("volumes", volume, "recover"), without.length ? { without } : {}, true);
  if (out) return out;
  for (;;) {
    await new Promise((rested) => setTimeout(rested, 1000));
    signal.throwIfAborted();
    const task = await get<Task>(`/tasks/${goesOn?.id}`);
    if (task.result) return task.result as Recovery;
    if (task.state !== "running") throw new Error(task.error || "The comparison has ended without a report.");
  }
}

const describe = (c: RecoveryReplica): string =>
  [c.inSync ? "in sync" : `out of sync${c.outSince ? ` since ${moment(c.outSince)}` : ""}`, c.behind && "missed writes that others have", !c.reached && "unreachable, so data that only this replica has is lost"].filter(Boolean).join("; ");

const ranges = (list: Range[]): string => list.map((r) => `${r.offset}-${r.offset + r.length}`).join(", ");

function Report({ of }: { of: Recovery }): JSX.Element {
  const also = [...of.snapshots, ...of.clones];
  return (
    <div class="preview whole" role="status">
      <p class="bad">
        <b>Loss:</b> {of.loss}
      </p>
      {of.copies.map((c) => (
        <p key={c.store} class={c.reached ? "" : "bad"}>
          Replica on {c.host} (store {c.store.slice(0, 8)}): {describe(c)}
        </p>
      ))}
      {also.length > 0 && <p>This may also affect {also.join(", ")}.</p>}
      {of.lostBytes > 0 && <p>Lost: {bytes(of.lostBytes)}, including bytes {ranges(of.lost)}.</p>}
      {of.unlikeBlocks > 0 && <p>The replicas differ in {count(of.unlikeBlocks, "block")}, including bytes {ranges(of.uncertain)}. The newest version is used.</p>}
      {of.droppedBlocks > 0 && <p>Incomplete writes to {count(of.droppedBlocks, "block")} are discarded.</p>}
    </div>
  );
}

function Review({ volume, set }: { volume: string; set: (more: Values) => void }): JSX.Element {
  const members = useKnown<Volume>(to("volumes", volume)).data?.members ?? [];
  const [without, setWithout] = useState<string[]>([]);
  const [outcome, setOutcome] = useState<Recovery | Error>();
  useEffect(() => {
    const stop = new AbortController();
    compare(volume, without, stop.signal).then((report) => {
      setOutcome(report);
      set({ accept: report.token, without: JSON.stringify(without) });
    }, setOutcome);
    return () => stop.abort();
  }, [without]);
  const again = (lost: string[]): void => {
    setOutcome(undefined);
    set({ accept: "" });
    setWithout([...lost]);
  };
  if (!outcome) return <p role="status">Comparing the replicas…</p>;
  const failed = outcome instanceof Error;
  return (
    <>
      {failed ? <Trouble text={outcome.message} /> : <Report of={outcome} />}
      {members.filter((m) => without.includes(m.store) || (failed && m.inSync)).map((m) => (
        <label key={m.store} class="check">
          <input type="checkbox" checked={without.includes(m.store)} onChange={(e) => again(e.currentTarget.checked ? [...without, m.store] : without.filter((s) => s !== m.store))} />
          <span>
            Store {m.store.slice(0, 8)} on {m.host} is permanently lost
          </span>
        </label>
      ))}
      <div>
        <button type="button" class="small" onClick={() => again(without)}>
          Compare again
        </button>
      </div>
    </>
  );
}

export const recoverVolume = (name: string): ActionOf => ({
  may: "recoverVolume",
  button: "Recover",
  title: `Recover ${name}`,
  text: "Use this if the volume has data without an in-sync replica. First detach it, and start as many hosts as you can: data that only an unreachable replica has is overwritten when it returns.",
  danger: true,
  confirm: name,
  review: (set) => <Review volume={name} set={set} />,
  ready: (v) => !!v.accept,
  path: () => to("volumes", name, "recover"),
  body: (v) => (v.accept ? { accept: v.accept, without: JSON.parse(v.without) } : {}),
});
