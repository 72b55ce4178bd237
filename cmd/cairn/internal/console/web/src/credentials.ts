// The headers that identify this page's session. Browsers send its cookie to every port of the
// host, so the node also requires a secret that only this origin can read.

const storageKey = "session-secret";
const activeMs = 30_000; // how long the user counts as present after their last input

let fallback = ""; // if the browser blocks storage, the session ends with the page
let lastInput = Date.now();

for (const kind of ["pointerdown", "pointermove", "keydown", "wheel"]) {
  addEventListener(
    kind,
    () => {
      lastInput = Date.now();
    },
    { capture: true, passive: true },
  );
}

function secret(): string {
  fallback ||= Array.from(crypto.getRandomValues(new Uint8Array(16)), (b) => b.toString(16).padStart(2, "0")).join("");
  try {
    const stored = localStorage.getItem(storageKey);
    if (stored) return stored;
    localStorage.setItem(storageKey, fallback);
  } catch {
    // see fallback
  }
  return fallback;
}

/** Returns the headers for a request. A page that only refreshes itself does not keep its session alive. */
export function sessionHeaders(): Record<string, string> {
  const headers: Record<string, string> = { "Cairn-Session": secret() };
  if (Date.now() - lastInput > activeMs) headers["Cairn-Idle"] = "true";
  return headers;
}
