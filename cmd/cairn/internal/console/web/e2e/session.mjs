// The steps of the console's test that concern its session.
import assert from "node:assert/strict";

/** Checks that the cookie alone is not a login, that a reload keeps the session, and that logout ends it. */
export async function endSession(page) {
  const volumes = new URL("/api/v1/volumes", page.url()).href;
  const cookie = (await page.context().cookies()).map((c) => `${c.name}=${c.value}`).join("; ");
  const secret = await page.evaluate('localStorage.getItem("session-secret")');
  const status = async (headers) => (await fetch(volumes, { headers })).status;
  assert(!cookie.includes("cairn-api-"), "the cookie is the token");
  assert.equal(await status({ cookie }), 401, "a server on another port can use the cookie");
  assert.equal(await status({ cookie, "Cairn-Session": secret }), 200);
  await page.reload();
  await page.getByRole("button", { name: "Log out" }).click();
  await page.getByRole("button", { name: "Log in" }).waitFor();
  assert.equal(await status({ cookie, "Cairn-Session": secret }), 401, "the session outlives the logout");
}
