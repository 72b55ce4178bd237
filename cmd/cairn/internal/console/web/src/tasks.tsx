// The cluster's tasks and this node's requests, while they run and afterwards.
import { useState } from "preact/hooks";
import { Action } from "./action";
import { useKnown } from "./api";
import { bytes, hindsight, moment, outlook, span } from "./format";
import type { Task } from "./types";
import { Bar, Command, State, Table } from "./ui";

function How({ t }: { t: Task }) {
  const p = t.progress;
  const state = t.state === "running" && t.cluster?.state === "done" ? t.state : (t.cluster?.state ?? t.state);
  return (
    <>
      <State is={state} />
      {t.state === "running" && p ? (
        <>
          <Bar part={p.doneBytes} of={p.totalBytes} label={`${bytes(p.doneBytes)} of ${bytes(p.totalBytes)}`} warn={false} />
          <small>{outlook(Math.max(0, p.totalBytes - p.doneBytes), p.bytesPerSecond, p.leftMs)}</small>
        </>
      ) : (
        <small> {t.state === "done" && p?.estimatedMs ? hindsight(p.tookMs, p.estimatedMs) : span(t.tookMs)}</small>
      )}
    </>
  );
}

function Control({ t }: { t: Task }) {
  if (!t.cluster || t.state !== "running") return null;
  return (
    <>
      {t.cluster.state === "paused" && (
        <Action may="resumeTasks" button="Resume all" title="Resume all tasks and policies" text="Do this only if the cluster from which the metadata backup was made no longer runs." path={() => "/tasks/resume"} />
      )}
      <Action may="cancelTask" button="Cancel task" title={`Cancel task ${t.id}: ${t.what}`} text="The volumes, VMs and snapshots that it has created so far are removed." danger path={() => `/tasks/${t.id}/cancel`} />
    </>
  );
}

export function Tasks() {
  const [open, setOpen] = useState(false);
  const { data } = useKnown<Task[]>("/tasks");
  const all = data ?? [];
  const running = all.filter((t) => t.state === "running").length;
  const last = all[0];
  return (
    <footer class={`tasks ${open ? "open" : ""}`}>
      <button type="button" aria-expanded={open} onClick={() => setOpen(!open)}>
        <b>Tasks</b>
        <span role="status">{running ? `${running} running` : last ? `last: ${last.what} · ${last.state}` : "none yet"}</span>
      </button>
      {open && (
        <Table label="Tasks" head={["Started", "Task", "User", "Status", "Output"]}>
          {all.map((t) => (
            <tr key={t.id}>
              <td>{moment(t.began)}</td>
              <td class="wide">
                {t.what}
                <Command text={t.command} />
              </td>
              <td>{t.who}</td>
              <td>
                <How t={t} /> <Control t={t} />
              </td>
              <td class="wide">
                {t.log.map((l) => <p>{l}</p>)}
                {t.state === "running" && t.cluster?.reason && <p>{t.cluster.reason}</p>}
                {t.error && <p class="bad">{t.error}</p>}
              </td>
            </tr>
          ))}
        </Table>
      )}
    </footer>
  );
}
