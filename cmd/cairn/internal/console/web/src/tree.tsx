// The cluster as a tree: what is wrong somewhere shows at its name.
import { useContext } from "preact/hooks";
import { useKnown } from "./api";
import { to } from "./route";
import type { Host, Volume, VM } from "./types";
import { Link } from "./ui";
import { Who } from "./who";

/** So many names stand in a branch; the page has all. */
const most = 12;

interface Leaf {
  name: string;
  bad?: string;
  stores?: Leaf[]; // of a host: shown where one is not well, and at the host's page
}

const Name = ({ of }: { of: Leaf }) => (
  <>
    <span class={`dot ${of.bad ? "bad" : ""}`} aria-hidden="true" />
    <span class="name">{of.name}</span>
    {of.bad && <small class="bad">{of.bad}</small>}
  </>
);

/** part: there may be more than those named. */
function Branch(p: { title: string; path: string; place: string[]; names: Leaf[] | undefined; part?: boolean }) {
  const here = p.place[0] === p.path;
  const all = [...(p.names ?? [])].sort((a, b) => Number(!a.bad) - Number(!b.bad));
  return (
    <li>
      <Link to={"/" + p.path} current={here && !p.place[1]}>
        {p.title} <small>{!p.names ? "?" : p.part && all.length > most ? `more than ${most}` : all.length}</small>
      </Link>
      <ul>
        {all.slice(0, most).map((n) => (
          <li key={n.name}>
            <Link to={to(p.path, n.name)} current={here && p.place[1] === n.name}>
              <Name of={n} />
            </Link>
            {n.stores && ((here && p.place[1] === n.name) || (!n.bad && n.stores.some((s) => s.bad))) && (
              <ul>
                {n.stores.map((s) => (
                  <li key={s.name}>
                    <Link to={to(p.path, n.name)}>
                      <Name of={s} />
                    </Link>
                  </li>
                ))}
              </ul>
            )}
          </li>
        ))}
        {all.length > most && (
          <li>
            <Link to={"/" + p.path}>Show all…</Link>
          </li>
        )}
      </ul>
    </li>
  );
}

const hostLeaf = (h: Host): Leaf => ({
  name: h.name,
  bad: !h.up ? "down" : h.lastSeenMs < 0 ? "unknown" : undefined,
  stores: h.stores.map((s) => ({ name: `store ${s.id.slice(0, 8)}`, bad: s.retired ? "retired" : s.state === "ok" ? undefined : s.state.split(":")[0] })),
});

export function Tree({ place }: { place: string[] }) {
  const me = useContext(Who);
  const may = (what: string) => !!me?.may[what];
  const hosts = useKnown<Host[]>(may("status") ? "/hosts" : null);
  const volumes = useKnown<Volume[]>(`/volumes?limit=${most + 1}`);
  const vms = useKnown<VM[]>("/vms");
  return (
    <ul>
      <li class="who">
        {me?.name || "anonymous"} <small>{me?.role}</small>
      </li>
      <li>
        <Link to="/" current={place.length === 0}>
          Overview
        </Link>
      </li>
      {may("network") && (
        <li>
          <Link to="/map" current={place[0] === "map"}>
            Map
          </Link>
        </li>
      )}
      {may("status") && <Branch title="Hosts" path="hosts" place={place} names={hosts.data?.map(hostLeaf)} />}
      <Branch title="Volumes" path="volumes" place={place} part names={volumes.data?.map((v) => ({ name: v.name, bad: v.health === "healthy" ? undefined : (v.health ?? "unknown") }))} />
      <Branch title="VMs" path="vms" place={place} names={vms.data?.map((v) => ({ name: v.name, bad: /crash|unknown/.test(v.state) ? v.state.split(":")[0] : undefined }))} />
      <li>
        <Link to="/images" current={place[0] === "images"}>
          Images
        </Link>
      </li>
      <li>
        <Link to="/networks" current={place[0] === "networks"}>
          VM networks
        </Link>
      </li>
      {may("backups") && (
        <li>
          <Link to="/backups" current={place[0] === "backups"}>
            Backups
          </Link>
        </li>
      )}
      <li>
        <Link to="/removed" current={place[0] === "removed"}>
          Removed volumes
        </Link>
      </li>
      <li>
        <Link to="/events" current={place[0] === "events"}>
          Events
        </Link>
      </li>
    </ul>
  );
}
