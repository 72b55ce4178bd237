// A repository whose registration is slow, whose backups are damaged, and which has moved; and one that is not encrypted.
import { strict as assert } from "node:assert";
import { execFileSync } from "node:child_process";
import { readdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { desktop, visitors } from "./browser.mjs";
import { base, cairn, log, withCluster } from "./rig.mjs";

const passphrase = "a passphrase for this test";

/** Makes the next registration look as if it had outlasted the node's wait. */
const answerLate = (page) =>
  page.route("**/api/v1/repositories", async (route) => {
    if (route.request().method() !== "POST") return route.fallback();
    const done = await route.fetch();
    const task = { id: Number(done.headers()["cairn-task"]), who: "", what: "", command: "", state: "running", began: new Date().toISOString(), tookMs: 0, log: [] };
    await route.fulfill({ status: 202, json: task });
  });

async function loseRepository({ page, dialog, button, field, press, submit, place, row, open }, refusals) {
  log("a slow answer still shows the recovery phrase");
  await place("Repositories");
  await answerLate(page);
  await button("Add a repository").click();
  await field("Name").fill("far");
  await field("Location").fill(join(base, "far"));
  await field("Passphrase").fill(passphrase);
  await press("Add a repository");
  await page.keyboard.press("Escape");
  await dialog.getByText(/^\d{6}(-\d{6}){7}$/).waitFor();
  await press("Close");

  log("a damaged backup is shown as such, and the newest comes first");
  cairn("volume", "create", "ledger", "--size", "16M");
  execFileSync("qemu-io", ["-f", "raw", cairn("volume", "attach", "ledger"), "-c", "write -P 1 0 1M", "-c", "flush"]);
  cairn("protect", "set", "old", "--volume", "ledger", "--every", "300d", "--to", "far", "--keep-backups", "last=9");
  cairn("protect", "pause", "old");
  cairn("protect", "run", "old");
  const data = join(base, "far", "data");
  for (const group of readdirSync(data)) for (const pack of readdirSync(join(data, group))) writeFileSync(join(data, group, pack), "damage");
  cairn("backup", "create", "ledger", "far");
  await open("/backups/far");
  const [newest, older] = [1, 2].map((n) => row("Backups of volumes", /./).nth(n));
  await newest.getByText("complete", { exact: true }).waitFor();
  await older.getByText("damaged", { exact: true }).waitFor();
  assert(await older.getByRole("button", { name: "Restore" }).isDisabled(), "a damaged backup can be restored");

  log("a repository that has moved is unreachable until its location is changed");
  refusals.push(/ 503 /);
  await place("Repositories");
  renameSync(join(base, "far"), join(base, "near"));
  assert.throws(() => cairn("backup", "verify", "far"));
  const far = row("Repositories", /far/);
  await far.getByText("unreachable", { exact: true }).waitFor();
  await far.getByRole("button", { name: "Edit" }).click();
  await field("Location").fill(join(base, "near"));
  await field("Passphrase or recovery phrase").fill(passphrase);
  await submit("Edit");
  await far.getByText("unreachable", { exact: true }).waitFor({ state: "detached" });
}

async function backUpInClear({ page, dialog, button, press, submit, open }, refusals) {
  log("an encrypted volume goes to an unencrypted repository only if the dialog allows it");
  cairn("volume", "create", "secret", "--size", "16M", "--encrypt");
  cairn("repo", "add", "clear", join(base, "clear"), "--hosts", "all", "--no-encrypt");
  await open("/volumes/secret");
  await page.getByLabel("Repository", { exact: true }).selectOption("clear");
  await button("Back up").click();
  refusals.push(/ 409 /);
  await press("Back up");
  await dialog.getByRole("alert").getByText(/secret is encrypted/).waitFor();
  await dialog.getByLabel("Allow an unencrypted copy").check();
  await submit("Back up");
  await open("/backups/clear");
  await page.getByRole("table", { name: "Backups of volumes" }).getByText("complete", { exact: true }).waitFor();
}

await withCluster(["--hosts", "1", "--meta-nodes", "1"], async (browser, link) => {
  const { person, refusals, run } = await visitors(browser, link);
  await run(async () => {
    const admin = await person(desktop);
    await admin.page.goto(link);
    await loseRepository(admin, refusals);
    await backUpInClear(admin, refusals);
  });
});
