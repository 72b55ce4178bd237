// The cluster's problems, one card for each cause.
import { Info, OctagonAlert, TriangleAlert } from "lucide-preact";
import type { JSX } from "preact";
import { useRef } from "preact/hooks";
import { count, moment } from "./format";
import { Remedies } from "./remedies";
import type { Names, Overview, Problem } from "./types";
import { Advice, Link, usePaged, VolumeLink } from "./ui";

/** Links to the first volumes of a list, and to the view of the volumes' table that has all. */
export function SomeVolumes({ names, view }: { names: Names; view: string }): JSX.Element {
  const shown = names.first.slice(0, 8);
  return (
    <span class="links">
      {shown.map((n) => (
        <VolumeLink key={n} name={n} />
      ))}
      {names.count > shown.length && <Link to={`/volumes?view=${view}`}>and {(names.count - shown.length).toLocaleString("en")} more</Link>}
    </span>
  );
}

function Card({ p }: { p: Problem }): JSX.Element {
  const Icon = { critical: OctagonAlert, warning: TriangleAlert }[p.severity] ?? Info;
  const affected = p.unavailable.count + p.degraded.count > 0;
  const rows: [string, false | string | undefined | JSX.Element][] = [
    ["Since", p.since && <>{/^\d{4}-\S+$/.test(p.since) ? moment(p.since) : p.since}</>],
    ["Unavailable", p.unavailable.count > 0 && <SomeVolumes names={p.unavailable} view="unavailable" />],
    ["Degraded", p.degraded.count > 0 && <SomeVolumes names={p.degraded} view="degraded" />],
    ["Impact", !affected && p.means],
    ["Next step", p.next && <Advice text={p.next} />],
  ];
  return (
    <li class={`finding ${p.severity}`}>
      <h2>
        <Icon size={18} aria-hidden="true" />
        <span class="say">{p.what}</span>
        <span class={`tag ${{ critical: "bad", warning: "warning" }[p.severity] ?? ""}`}>{p.severity}</span>
      </h2>
      <dl>
        {rows.map(
          ([name, value]) =>
            value && (
              <div key={name}>
                <dt>{name}</dt>
                <dd class={name === "Impact" || name === "Next step" ? "say" : ""}>{value}</dd>
              </div>
            ),
        )}
      </dl>
      {p.effectCount > 0 && (
        <details>
          <summary>{count(p.effectCount, "related finding")}</summary>
          <ul class="line">
            {p.effects.map((f) => (
              <li key={f.what} class="say">
                {[f.what, f.means].filter(Boolean).join("; ")}
                {f.next && <Advice text={`; ${f.next}`} />}
              </li>
            ))}
          </ul>
        </details>
      )}
      <Remedies of={p} />
    </li>
  );
}

/** The cards stay as they are while a dialog is open, because it would close with its card. */
export function Problems({ of: latest }: { of: Overview }): JSX.Element {
  const kept = useRef(latest);
  if (!document.querySelector(".findings dialog[open]")) kept.current = latest;
  const of = kept.current;
  const [shown, more] = usePaged(of.problems.filter((p) => p.severity !== "info"), 5);
  const hints = of.problems.filter((p) => p.severity === "info");
  const cards = (problems: Problem[], label: string): JSX.Element => (
    <ul class="findings" aria-label={label}>
      {problems.map((p, i) => (
        <Card key={p.cause ?? `${p.object} ${i}`} p={p} />
      ))}
    </ul>
  );
  return (
    <>
      {shown.length > 0 && cards(shown, "Problems, most severe first")}
      {more}
      {of.problemCount > of.problems.length && <p class="quiet">{count(of.problemCount - of.problems.length, "milder problem")} are listed only by cairn status.</p>}
      {hints.length > 0 && (
        <details class="hints">
          <summary>{count(hints.length, "hint")}</summary>
          {cards(hints, "Hints")}
        </details>
      )}
    </>
  );
}
