// Single sign-on, with the console under the sub-path of a reverse proxy.
import { strict as assert } from "node:assert";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { desktop, visitors } from "./browser.mjs";
import { certificate, signOn, startProvider, startProxy } from "./provider.mjs";
import { useVM } from "./reach.mjs";
import { base, cairn, dir, log, pidOf, withCluster } from "./rig.mjs";

const secret = "the-client-secret";
const admins = '[[oidc.group]]\nname = "admins"\nrole = "admin"\n';

async function until(what, holds) {
  for (let tries = 0; !(await Promise.resolve().then(holds).catch(() => false)); tries++) {
    assert(tries < 300, `timed out waiting until ${what}`);
    await pause(200);
  }
}

/** Changes the configuration of the node that serves the console, and has `cairn up` restart it. */
async function reconfigure(node, edit) {
  const [file, old] = [join(dir, "meta-1", "config.toml"), pidOf("meta-1")];
  writeFileSync(file, edit(readFileSync(file, "utf8")));
  process.kill(old, "SIGTERM");
  await until("the node is back", async () => pidOf("meta-1") !== old && (await fetch(node)).ok);
  await until("there is a leader", () => cairn("user", "ls"));
}

function settings(issuer) {
  writeFileSync(join(base, "secret"), `${secret}\n`);
  return `
[oidc]
issuer = "${issuer}"
client_id = "cairn"
client_secret_file = "${join(base, "secret")}"
ca_file = "${certificate}"
${admins}
[[oidc.group]]
name = "acme-staff"
tenant = "acme"
`;
}

async function useSubPath({ page, title, place, row }, proxy) {
  for (proxy.strips of [true, false]) {
    log(`reload, links and live updates, with a proxy that ${proxy.strips ? "strips" : "keeps"} the path`);
    const stream = page.waitForResponse(`${proxy.url}/api/v1/changes`);
    await page.reload();
    assert.equal((await stream).headers()["content-type"], "text/event-stream");
    await title("db");
    await place("Volumes");
    cairn("volume", "create", `new-${proxy.strips}`, "--size", "4M");
    await row("Volumes", `new-${proxy.strips}`).waitFor();
    const links = await page.getByRole("link").evaluateAll((all) => all.map((a) => a.href));
    assert.deepEqual(links.filter((l) => !l.startsWith(`${proxy.url}/`)), []);
    await page.goBack();
  }
  assert.deepEqual((await page.context().cookies(page.url())).map((c) => [c.path, c.secure, c.httpOnly]), [["/ops/cairn/", true, true]]);
  await useVM(page, proxy.url);
}

async function replaceDiskAndLeave({ page, place, row, field, dialog, submit, button }) {
  log("replace a disk, and log out");
  await place("Disks");
  await row("Disks", /host-1/).getByRole("button", { name: "Replace" }).click();
  await field("A file, or another path").check();
  await field("Path of the new disk").fill(join(base, "new-disk"));
  await field("Size of the file").fill("8");
  await dialog.getByLabel(/on demand/).check();
  await submit("Replace");
  await button("Log out").click();
  await until("the credential is revoked", () => !cairn("user", "ls").includes("sso:ann"));
  await until("the task is done", () => JSON.parse(cairn("task", "ls", "-o", "json")).some((t) => t.state === "done" && t.who === "sso:ann@example.com"));
  assert.match(cairn("events"), /sso:ann@example.com .*replace/);
  assert.match([1, 2, 3].map((n) => readFileSync(join(dir, `meta-${n}`, "audit.log"), "utf8")).join(""), /sso:ann@example.com.*create_task/);

  log("the provider still knows the user");
  await button("Use single sign-on").click();
  await place("Users");
  assert(await button("Create an API token").isDisabled());
}

await withCluster(["--hosts", "1", "--meta-nodes", "3"], async (browser, link) => {
  const node = new URL(link).origin;
  const proxy = await startProxy(node, "/ops/cairn");
  const client = { client_id: "cairn", client_secret: secret, redirect_uris: [`${proxy.url}/login/callback`] };
  const provider = await startProvider(client, { ann: ["acme-staff", "admins"], bob: ["acme-staff"], eve: ["sales"] });
  await reconfigure(node, (text) => `http_url = "${proxy.url}"\n${text}${settings(provider.issuer)}`);
  cairn("tenant", "create", "acme");
  cairn("volume", "create", "db", "--size", "4M");
  const { person, refusals, run } = await visitors(browser, link, process.argv[2], [proxy.url, provider.issuer]);
  refusals.push(/ 404 .*\/typed\//); // input may still be on its way when a console closes
  await run(async () => {
    const [ann, bob, eve] = [await person(desktop), await person(desktop), await person(desktop)];
    log("an administrator follows a deep link");
    await signOn(ann, `${proxy.url}/volumes/db`, "ann");
    await ann.title("db");
    assert.equal(ann.page.url(), `${proxy.url}/volumes/db`);
    await useSubPath(ann, proxy);
    await replaceDiskAndLeave(ann);

    log("a tenant's user, and a user without a mapping");
    await signOn(bob, proxy.url, "bob");
    await bob.page.getByRole("banner").getByText("acme/sso:bob@example.com tenant").waitFor();
    refusals.push(/403.*login\/sso\/finish/);
    await signOn(eve, proxy.url, "eve");
    await eve.page.getByText(/eve@example.com" has no access/).waitFor();
    await eve.look("sign-on-refused");

    log("the provider goes down, and a mapping is removed");
    for (const { page } of [ann, bob]) await page.goto("about:blank");
    provider.stop();
    await reconfigure(node, (text) => text.replace(admins, ""));
    refusals.push(/401.*overview/, /503.*login\/sso$/);
    refusals.push(/401.*\/(hosts|stores|tasks)$/); // the page may refresh while its user logs out
    for (const { page } of [ann, bob]) await page.goto(proxy.url);
    await bob.title("Volumes of acme");
    await ann.button("Use single sign-on").click();
    await ann.page.getByText(/sign-on is unavailable/).waitFor();

    log("removing a user ends the session");
    await bob.page.goto("about:blank");
    cairn("user", "rm", "acme/sso:bob@example.com");
    await bob.page.goto(proxy.url);
    await bob.title("Log in to cairn");

    log("a token works, also at the node's own address");
    await ann.logIn(cairn("api", "token", "ann@example.com"));
    await ann.page.getByRole("banner").getByText("ann@example.com viewer", { exact: true }).waitFor();
    assert(!readFileSync(join(dir, "log", "meta-1.log"), "utf8").includes(secret));
  });
});
