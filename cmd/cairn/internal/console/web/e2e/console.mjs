// The console as people use it, in a real browser on a real cluster of processes.
//
//   node e2e/console.mjs [folder for screenshots]
import { strict as assert } from "node:assert";
import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import axe from "axe-core";
import { cairn, dir, log, pidOf, withCluster } from "./rig.mjs";
import { createVM } from "./vms.mjs";
import { useVM } from "./reach.mjs";
import { endSession } from "./session.mjs";

const shots = process.argv[2];
if (shots) mkdirSync(shots, { recursive: true });
const io = (uri, command) => execFileSync("qemu-io", ["-f", "raw", uri, "-c", command, "-c", "flush"], { encoding: "utf8" });
const has = (volume, byte) => assert(!io(cairn("volume", "attach", volume), `read -P ${byte} 0 8M`).includes("failed"), `${volume} has other data than ${byte}`);

/** Of WCAG 2 AA: contrast, and that everything has a name. */
const rules = ["color-contrast", "label", "button-name", "link-name", "select-name", "svg-img-alt", "role-img-alt"];

/** A page is readable in light and dark. */
async function look(page, name) {
  if (!(await page.evaluate(() => !!window.axe))) await page.evaluate(axe.source);
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    if (shots) await page.evaluate(() => scrollTo(0, 0));
    if (shots) await page.screenshot({ path: join(shots, `${name}-${colorScheme}.png`), fullPage: true });
    const { violations } = await page.evaluate((runOnly) => window.axe.run({ runOnly, preload: false, resultTypes: ["violations"] }), rules);
    assert.deepEqual(violations.flatMap((v) => v.nodes.map((n) => `${v.id}: ${n.html}`)), [], `${name}, ${colorScheme}`);
  }
}

async function main(browser, link) {
  try {
    const complaints = [];
    const refusals = []; // that a step asks for: the browser logs each as an error
    const person = async (size) => {
      const page = await (await browser.newContext({ viewport: size })).newPage();
      page.setDefaultTimeout(60_000);
      page.on("console", (m) => m.type() === "error" && complaints.push(`${m.text()} ${m.location().url}`));
      page.on("pageerror", (e) => complaints.push(String(e)));
      page.on("request", (r) => new URL(r.url()).host === new URL(link).host || r.url().startsWith("data:") || complaints.push(`loads ${r.url()}`));
      return page;
    };
    const page = await person({ width: 1280, height: 900 });
    const button = (name) => page.getByRole("button", { name, exact: true });
    const title = (name) => page.getByRole("heading", { name, exact: true, level: 1 }).waitFor();
    const place = (name) => page.getByRole("navigation").getByRole("link", { name }).first().click();
    const dialog = page.getByRole("dialog");
    const submit = async (name) => {
      await dialog.getByRole("button", { name, exact: true }).click();
      await dialog.waitFor({ state: "detached" });
    };

    log("log in by the link of `cairn up`");
    await page.goto(link);
    await title("Your data is safe");
    assert(!page.url().includes("login"), "the login stays in the address");

    log("a name with markup is refused, and stays text");
    const markup = "<img src=x onerror=alert(1)>";
    refusals.push(/ 400 .*\/volumes$/);
    await place(/^Volumes/);
    await button("Create a volume").click();
    await dialog.getByLabel("Name").fill(markup);
    await dialog.locator("code").getByText(markup).waitFor();
    await dialog.getByRole("button", { name: "Create a volume" }).click();
    await dialog.getByRole("alert").getByText(markup).waitFor();

    log("create a volume");
    await dialog.getByLabel("Name").fill("db");
    await dialog.getByLabel("Size", { exact: true }).fill("1");
    await dialog.getByText("cairn volume create db --size 1G").waitFor();
    await look(page, "1-create");
    await submit("Create a volume");
    await title("db");
    await page.getByRole("button", { name: /^Tasks/ }).click();
    await page.getByRole("table", { name: "Tasks" }).locator("p").getByText(markup).waitFor();
    assert.equal(await page.locator("img[src=x]").count(), 0, "a name became part of the page");
    await page.getByRole("button", { name: /^Tasks/ }).click();

    log("grow it; that never shrinks it");
    await button("Grow").click();
    await dialog.getByLabel("New size").fill("0.5");
    await dialog.locator("input:invalid").waitFor();
    await dialog.getByLabel("New size").fill("1.3");
    await submit("Grow");
    await page.locator("dd").getByText("1.3 GiB").waitFor();

    log("attach it and write to it");
    await button("Attach").click();
    await dialog.getByLabel("Host").selectOption("host-1");
    await submit("Attach");
    const uri = await page.locator("dd code").filter({ hasText: "nbd+unix" }).textContent();
    io(uri, "write -P 0x5a 0 8M");

    log("take a snapshot, write over it, and back that up");
    await button("Take a snapshot").click();
    await dialog.getByLabel("Name").fill("monday");
    await submit("Take a snapshot");
    const monday = page.getByRole("listitem").filter({ hasText: "monday" });
    await monday.waitFor();
    io(uri, "write -P 0x11 0 8M");
    await button("Back up").click();
    await submit("Back up");
    await button("Restore").and(page.locator(":enabled")).waitFor();
    await page.getByRole("img", { name: /^store \w+: 1 chunk/ }).nth(2).waitFor();
    await look(page, "2-volume");

    log("kill a host and watch");
    await place("Overview");
    writeFileSync(join(dir, "run", "host-3.hold"), "");
    process.kill(pidOf("host-3"), "SIGKILL");
    io(uri, "write -P 0x22 0 8M");
    await title(/cluster is degraded|at risk/);
    await page.getByRole("heading", { name: "host host-3 is down" }).first().waitFor();
    await page.getByRole("link", { name: /^db ?degraded$/ }).waitFor();
    await look(page, "3-host-down");
    await place("Map");
    await page.getByLabel("Host that fails").selectOption("host-2");
    await page.getByRole("table", { name: "Affected volumes" }).getByRole("row", { name: /^db 1 / }).waitFor();
    await look(page, "4-map");
    await place("Events");
    const absence = page.locator("summary").filter({ hasText: "host-3" }).first();
    await absence.getByText(/has been down since/).waitFor();
    rmSync(join(dir, "run", "host-3.hold"));
    await absence.getByText(/was down for/).waitFor();
    if (shots) await look(page, "5-events");
    await place("Overview");
    await title("Your data is safe");

    log("roll back to the snapshot");
    await place(/^db/);
    await button("Detach").click();
    await submit("Detach");
    await monday.getByRole("button", { name: "Roll back" }).click();
    assert(await dialog.getByRole("button", { name: "Roll back" }).isDisabled(), "it rolls back without a name");
    await dialog.getByLabel(/Type db/).fill("db");
    await submit("Roll back");
    has("db", "0x5a");

    log("restore the backup, remove what it gives, and undelete it");
    await place("Backups");
    await button("Restore").click();
    await dialog.getByLabel("Name of the new volume").fill("copy");
    await submit("Restore");
    await place(/^copy(?!\.)/);
    await title("copy");
    refusals.push(/ 404 .*(\/volumes\/|volume=)copy/); // its page may ask once more
    await button("Remove").click();
    await dialog.getByLabel(/Type copy/).fill("copy");
    await submit("Remove");
    await button("Undelete").click();
    await submit("Undelete");
    await title("copy");
    has("copy", "0x11");

    await createVM({ page, dialog, button, submit, place, title, look: (name) => look(page, name) });
    await useVM(page);

    log("a viewer, on a phone, may look and not touch");
    const phone = await person({ width: 390, height: 844 });
    await phone.goto(new URL("/", link).href);
    await phone.getByLabel("Token", { exact: true }).fill(cairn("api", "token", "ann"));
    await phone.getByRole("button", { name: "Log in" }).click();
    await phone.getByRole("heading", { name: /Your data is safe/ }).waitFor();
    if (shots) await look(phone, "6-phone-home");
    await phone.goto(new URL("/volumes/db", link).href);
    await phone.getByRole("heading", { name: "db", exact: true }).waitFor();
    for (const name of ["Detach", "Grow", "Remove", "Delete", "Back up", "Restore"]) assert(await phone.getByRole("button", { name, exact: true }).first().isDisabled(), `a viewer may ${name}`);
    assert.equal(await phone.evaluate(() => document.documentElement.scrollWidth > innerWidth), false, "the page is wider than a phone");
    if (shots) await look(phone, "7-phone-volume");

    log("the cookie alone is no login, and logging out ends the session");
    refusals.push(/ 401 /); // the page may ask once more
    await endSession(page);

    assert.deepEqual(complaints.filter((c) => !refusals.some((r) => r.test(c))), []);
    log("no complaint in the browser's console");
  } catch (err) {
    for (const [i, c] of browser.contexts().entries()) if (shots) await c.pages()[0]?.screenshot({ path: join(shots, `failed-${i}.png`) });
    throw err;
  }
}

await withCluster(["--store-size", "2G"], main);
