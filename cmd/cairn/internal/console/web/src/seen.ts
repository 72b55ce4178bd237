// The versions of the objects that a page showed when a dialog was opened. The dialog's requests name
// them, so that they cannot change an object that is different by then, or another one of that name.
import { onScreen, reload } from "./api";
import { to } from "./route";

interface Tagged {
  etag?: string;
  id?: string;
  name: string;
  volume?: string;
  vm?: string;
}

/** The paths and tags of the objects in one answer. */
function tagsIn(source: string, data: unknown): [string, string][] {
  const [list] = source.split("?");
  const pathOf = (o: Tagged): string => {
    if (!Array.isArray(data)) return source;
    if (list === "/snapshots") return to("volumes", o.volume ?? "", "snapshots", o.name);
    if (list === "/vm-snapshots") return to("vms", o.vm ?? "", "snapshots", o.name);
    if (list === "/stores") return to("stores", (o.id ?? "").slice(0, 8));
    return list + to(o.name);
  };
  if (source.includes("deleted=true")) return []; // their names belong to others
  return ([data].flat() as (Tagged | undefined)[]).flatMap((o): [string, string][] => (o?.etag ? [[pathOf(o), o.etag]] : []));
}

export class Seen {
  private readonly tags = new Map<string, string>();
  private readonly outdated = new Set<string>();

  constructor() {
    const listsFirst = onScreen().sort(([, a], [, b]) => Number(Array.isArray(b)) - Number(Array.isArray(a)));
    for (const [source, data] of listsFirst) for (const [path, tag] of tagsIn(source, data)) this.tags.set(path, tag);
  }

  /** The objects in a request's path, from the outermost. Using a repository does not change it. */
  private objectsOf(request: string): string[] {
    const words = request.split("?")[0].split("/");
    const paths = words.map((_, i) => words.slice(0, i + 1).join("/"));
    return (words[1] === "repositories" ? paths.slice(-1) : paths).filter((path) => this.tags.has(path));
  }

  /** The tag to send with a request. After the dialog has changed an object, it has none for that. */
  tagFor(request: string): string | undefined {
    const path = this.objectsOf(request).at(-1) ?? "";
    return this.outdated.has(path) ? undefined : this.tags.get(path);
  }

  changed(request: string): void {
    for (const path of this.objectsOf(request)) this.outdated.add(path);
  }

  /** Loads what the dialog has changed, so that the next one does not name the version from before. */
  catchUp(): Promise<void> {
    return reload(onScreen().flatMap(([source, data]) => (tagsIn(source, data).some(([path]) => this.outdated.has(path)) ? [source] : [])));
  }
}
