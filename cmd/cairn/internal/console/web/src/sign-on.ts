// Single sign-on: the way to the identity provider, and back to the page that the user asked for.
import { act } from "./api";
import { currentPath } from "./base";
import { replace } from "./route";
import type { Me, SignOnStart } from "./types";

const returnKey = "sign-on-return";

export async function startSignOn(): Promise<void> {
  const { out } = await act<SignOnStart>("POST", "/login/sso", {}, true);
  sessionStorage.setItem(returnKey, currentPath() + location.search);
  if (out) location.assign(out.url);
}

/** Reports whether the provider has just sent the browser back. */
export const backFromProvider = (): boolean => currentPath() === "/login/callback";

/** Completes the login. The address forgets the provider's code at once. */
export async function finishSignOn(): Promise<Me | null> {
  const query = new URLSearchParams(location.search);
  replace((sessionStorage.getItem(returnKey) ?? "").replace(/^\/*/, "/"));
  sessionStorage.removeItem(returnKey);
  const [state, code, error, errorDescription] = ["state", "code", "error", "error_description"].map((name) => query.get(name) ?? "");
  const body = { state, code, error, errorDescription };
  return (await act<Me>("POST", "/login/sso/finish", body)).out ?? null;
}
