import { useState } from "preact/hooks";
import { act, useKnown } from "../api";
import { base, currentPath } from "../base";
import { startSignOn } from "../sign-on";
import type { Me } from "../types";
import { Command, Trouble } from "../ui";

/** The provider returns users to one address only, so they must also begin there. */
function SignOn({ at, failed }: { at: string; failed: (why: string) => void }) {
  const [busy, setBusy] = useState(false);
  if (new URL(at).origin !== location.origin) {
    return <p>For single sign-on, open <a href={at + currentPath().slice(1)}>{at}</a>.</p>;
  }
  const start = () => {
    setBusy(true);
    startSignOn().catch((err: unknown) => failed((err as Error).message)).finally(() => setBusy(false));
  };
  return (
    <p>
      <button type="button" class="main" disabled={busy} onClick={start}>
        Use single sign-on
      </button>
    </p>
  );
}

export function Login({ trouble, done }: { trouble: string; done: (me: Me) => void }) {
  const [token, setToken] = useState("");
  const [error, setError] = useState(trouble);
  const [busy, setBusy] = useState(false);
  const signOn = useKnown<Me>("/me?maybe=true").data?.signOn;
  const login = async (e: Event) => {
    e.preventDefault();
    setBusy(true);
    try {
      done((await act<Me>("POST", "/login", { token })).out!);
    } catch (err) {
      setError((err as Error).message);
      setBusy(false);
    }
  };
  return (
    <main class="login">
      <img src={`${base}/icon.svg`} alt="" width="56" height="56" />
      <h1>Log in to cairn</h1>
      {signOn && <SignOn at={signOn} failed={setError} />}
      <form onSubmit={(e) => void login(e)}>
        <div class="field">
          <label for="token">Token</label>
          <input id="token" type="password" autocomplete="current-password" required value={token} onInput={(e) => setToken(e.currentTarget.value)} autofocus />
        </div>
        {error && <Trouble text={error} />}
        <button type="submit" class={signOn ? "" : "main"} disabled={busy}>
          {busy ? "Logging in…" : "Log in"}
        </button>
      </form>
      <p>An administrator can create a token for you on any machine that is logged in:</p>
      <Command text="cairn api token NAME --role operator" />
      <p class="quiet">You can also log in once with a token from <code>cairn user create</code>.</p>
    </main>
  );
}
