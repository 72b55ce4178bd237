/** The path under which a reverse proxy publishes the console, such as "/cairn", or "". This script is in its directory assets. */
export const base = new URL(import.meta.url).pathname.replace(/\/[^/]+\/[^/]+$/, "");

/** Returns the page's path within the console. At a node's own address, the page also loads without the base. */
export function currentPath(): string {
  const path = location.pathname;
  return `${path}/`.startsWith(`${base}/`) ? path.slice(base.length) || "/" : path;
}
