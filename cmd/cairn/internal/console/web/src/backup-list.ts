// The order in which backups are shown.

/**
 * Merges the backups of several volumes or VMs by their times, and keeps the server's order among those of
 * each: a wrong clock can make a later backup look older. at is the time by which a backup was placed.
 */
export function newestFirst<B extends { created?: string }>(all: B[], nameOf: (b: B) => string): { b: B; at: number }[] {
  const latest = new Map<string, number>();
  const placed = all.map((b) => {
    const at = Math.max(latest.get(nameOf(b)) ?? 0, Date.parse(b.created ?? "") || 0);
    latest.set(nameOf(b), at);
    return { b, at };
  });
  return placed.reverse().sort((x, y) => y.at - x.at);
}
