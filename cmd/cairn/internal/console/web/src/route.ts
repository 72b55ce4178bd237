// Places in the console are paths, so that each can be sent to a colleague.
import { useEffect, useState } from "preact/hooks";
import { base, currentPath } from "./base";

const moved = new Set<() => void>();
window.addEventListener("popstate", () => moved.forEach((f) => f()));

export function go(path: string): void {
  history.pushState(null, "", base + path);
  moved.forEach((f) => f());
  window.scrollTo(0, 0);
}

/** Like go, but the current address leaves the browser's history. */
export function replace(path: string): void {
  history.replaceState(null, "", base + path);
  moved.forEach((f) => f());
}

/** The place as words, decoded: /volumes/db is ["volumes", "db"]. */
export function usePlace(): string[] {
  const read = () => currentPath().split("/").filter(Boolean).map(decodeURIComponent);
  const [place, setPlace] = useState(read);
  useEffect(() => {
    const f = () => setPlace(read());
    moved.add(f);
    return () => void moved.delete(f);
  }, []);
  return place;
}

export const to = (...words: string[]) => "/" + words.map(encodeURIComponent).join("/");
