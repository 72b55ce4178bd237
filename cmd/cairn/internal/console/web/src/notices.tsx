// What an operation has reported, shown until it is dismissed or some time has passed.
import { X } from "lucide-preact";
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";

const shownMs = 12_000;

let show: (lines: string[]) => void = () => {};

export const notify = (lines: string[]): void => show(lines);

export function Notices(): JSX.Element {
  const [lines, setLines] = useState<string[]>([]);
  useEffect(() => {
    show = setLines;
    const timer = setTimeout(() => lines.length && setLines([]), shownMs);
    return () => clearTimeout(timer);
  }, [lines]);
  return (
    <div class="notices" role="status">
      {lines.length > 0 && (
        <div>
          <div>
            {lines.slice(-4).map((line) => <p key={line} class="say">{line}</p>)}
          </div>
          <button type="button" class="plain" aria-label="Dismiss" onClick={() => setLines([])}>
            <X size={16} aria-hidden="true" />
          </button>
        </div>
      )}
    </div>
  );
}
