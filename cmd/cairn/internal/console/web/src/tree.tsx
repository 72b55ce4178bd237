// The pages that the user may see, with the number of things that are wrong on each.
import { Archive, Bell, Building2, CalendarClock, Database, DatabaseBackup, Disc3, HardDrive, LayoutDashboard, LifeBuoy, ListChecks, Monitor, Network, ScrollText, Server, Trash2, Users, Vote, Waypoints, type LucideIcon } from "lucide-preact";
import { useContext } from "preact/hooks";
import { useKnown } from "./api";
import type { Overview } from "./types";
import { Link } from "./ui";
import { Who } from "./who";

/** The first word of a path, the page's title and icon, and the operation that it needs. */
type Entry = [string, string, LucideIcon, string];

const groups: [string, Entry[]][] = [
  ["", [["", "Overview", LayoutDashboard, "overview"]]],
  ["Workloads", [["volumes", "Volumes", Database, "volumes"], ["vms", "VMs", Monitor, "vms"], ["images", "Images", Disc3, "images"], ["networks", "VM networks", Network, "networks"], ["removed", "Removed", Trash2, "volumes"]]],
  ["Protection", [["policies", "Policies", CalendarClock, "policies"], ["backups", "Backups", DatabaseBackup, "repositories"], ["standbys", "Standbys", LifeBuoy, "standbys"], ["repositories", "Repositories", Archive, "repositories"]]],
  ["Cluster", [["hosts", "Hosts", Server, "status"], ["disks", "Disks", HardDrive, "stores"], ["nodes", "Metadata nodes", Vote, "metaNodes"], ["map", "Map", Waypoints, "network"], ["notifications", "Notifications", Bell, "notifyTargets"]]],
  ["Access", [["users", "Users", Users, "users"], ["tenants", "Tenants", Building2, "tenants"]]],
  ["Logs", [["events", "Events", ListChecks, "events"], ["audit", "Audit log", ScrollText, "audit"]]],
];

export const titleOf = (path: string) => groups.flatMap(([, entries]) => entries).find(([p]) => p === path)?.[1];

function troubles(o?: Overview): Record<string, [number, string]> {
  if (!o) return {};
  return {
    volumes: o.volumes.unavailable ? [o.volumes.unavailable, "unavailable"] : [o.volumes.degraded, "degraded"],
    hosts: [o.hosts.all - o.hosts.up, "down"],
    nodes: [o.meta.all - o.meta.up, "down"],
  };
}

export function Tree({ place }: { place: string[] }) {
  const me = useContext(Who);
  const wrong = troubles(useKnown<Overview>(me?.may.overview ? "/overview" : null).data);
  const here = place[0] ?? (me?.may.overview ? "" : "volumes");
  return (
    <>
      <p class="who">
        {me?.name || "anonymous"} <small>{me?.role}</small>
      </p>
      {groups.map(([title, all]) => {
        const entries = all.filter((e) => me?.may[e[3]]);
        return (
          entries.length > 0 && (
            <div key={title}>
              {title && <p class="group">{title}</p>}
              <ul aria-label={title || undefined}>
                {entries.map(([path, name, Icon]) => (
                  <li key={path}>
                    <Link to={"/" + path} current={here === path}>
                      <Icon size={17} aria-hidden="true" /> {name}
                      {wrong[path]?.[0] > 0 && (
                        <span class={`tag ${wrong[path][1] === "degraded" ? "warning" : "bad"}`} title={wrong[path].join(" ")}>
                          {wrong[path][0].toLocaleString("en")} <span class="unseen">{wrong[path][1]}</span>
                        </span>
                      )}
                    </Link>
                  </li>
                ))}
              </ul>
            </div>
          )
        );
      })}
    </>
  );
}
