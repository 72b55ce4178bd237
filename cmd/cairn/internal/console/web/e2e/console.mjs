// The console as people use it, in a real browser on a real cluster of processes.
//
//   node e2e/console.mjs [folder for screenshots]
import { strict as assert } from "node:assert";
import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { desktop, phone as phoneSize, visitors } from "./browser.mjs";
import { loseMachines } from "./emergency.mjs";
import { lint } from "./openapi.mjs";
import { cairn, dir, log, pidOf, withCluster } from "./rig.mjs";
import { createVM } from "./vms.mjs";
import { useVM } from "./reach.mjs";
import { endSession } from "./session.mjs";
import { useTable } from "./table.mjs";

const io = (uri, command) => execFileSync("qemu-io", ["-f", "raw", uri, "-c", command, "-c", "flush"], { encoding: "utf8" });
const has = (volume, byte) => assert(!io(cairn("volume", "attach", volume), `read -P ${byte} 0 8M`).includes("failed"), `${volume} has other data than ${byte}`);

async function main(browser, link) {
  log("the OpenAPI document lints without warnings");
  assert.deepEqual(await lint(link), []);
  const { person, refusals, run } = await visitors(browser, link, process.argv[2]);
  await run(async () => {
    const admin = await person(desktop);
    const { page, dialog, button, title, place, follow, submit, look } = admin;

    log("log in by the link of `cairn up`");
    await page.goto(link);
    await title("Your data is safe");
    assert(!page.url().includes("login"), "the login stays in the address");

    log("a page does not show the previous page's data and then take it away");
    await place("Map");
    await page.locator(".tiles").getByText("host-2").waitFor();
    const hasRows = await page.evaluateHandle(() => {
      const main = document.querySelector("main");
      const states = [];
      new MutationObserver(() => states.push(!!main.querySelector('table[aria-label="Hosts"] a'))).observe(main, { childList: true, subtree: true });
      return states;
    });
    await Promise.all([page.waitForResponse(/\/v1\/vms$/), place(/^Hosts/)]);
    await admin.row("Hosts", /host-2/).waitFor();
    assert.match((await hasRows.jsonValue()).map(Number).join(""), /^0*1+$/);

    log("a name with markup is refused, and stays text");
    const markup = "<img src=x onerror=alert(1)>";
    refusals.push(/ 400 .*\/volumes$/);
    await place(/^Volumes/);
    await button("Create a volume").click();
    await dialog.getByLabel("Name").fill(markup);
    await dialog.locator("code").getByText(markup).waitFor();
    await dialog.getByRole("button", { name: "Create a volume" }).click();
    await dialog.getByRole("alert").getByText(markup).waitFor();

    log("a name with a command in it is refused too");
    const planted = "cairn volume rm db --now";
    refusals.push(/ 400 .*\/volumes$/);
    await dialog.getByLabel("Name").fill(`x\`${planted}\``);
    await dialog.getByRole("button", { name: "Create a volume" }).click();
    await dialog.getByRole("alert").getByText(planted).waitFor();

    log("create a volume");
    await dialog.getByLabel("Name").fill("db");
    await dialog.getByLabel("Size", { exact: true }).fill("1");
    await dialog.getByText("cairn volume create db --size 1G").waitFor();
    await look("1-create", ["light"]);
    await submit("Create a volume");
    await title("db");
    await page.getByRole("button", { name: /^Tasks/ }).click();
    await page.getByRole("table", { name: "Tasks" }).locator("p").getByText(markup).waitFor();
    assert.equal(await page.locator("img[src=x]").count(), 0, "a name became part of the page");
    await page.getByRole("table", { name: "Tasks" }).locator("p").getByText(planted).waitFor();
    assert.equal(await page.getByRole("button", { name: `Copy: ${planted}`, exact: true }).count(), 0, "a name became a suggested command");
    await page.getByRole("button", { name: /^Tasks/ }).click();

    log("grow it; that never shrinks it");
    await button("Grow").click();
    await dialog.getByLabel("New size").fill("0.5");
    await dialog.locator("input:invalid").waitFor();
    await dialog.getByLabel("New size").fill("1.3");
    await submit("Grow");
    await page.locator("dd").getByText("1.3 GiB").waitFor();

    log("a dialog does not act on a volume that has changed since it was opened");
    refusals.push(/ 412 /);
    await button("Remove").click();
    await dialog.getByLabel(/Type db/).fill("db");
    cairn("volume", "resize", "db", "--size", "1400M");
    await page.locator("dd").getByText("1.4 GiB").first().waitFor();
    await dialog.getByRole("button", { name: "Remove" }).click();
    await dialog.getByRole("alert").getByText("Nothing was done").waitFor();
    await dialog.getByRole("button", { name: "Cancel" }).click();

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
    await look("2-volume");

    log("kill a host and watch");
    await place("Overview");
    writeFileSync(join(dir, "run", "host-3.hold"), "");
    process.kill(pidOf("host-3"), "SIGKILL");
    io(uri, "write -P 0x22 0 8M");
    await title(/cluster is degraded|at risk/);
    await page.getByRole("heading", { name: "host host-3 is down" }).first().waitFor();
    await page.getByRole("listitem").filter({ hasText: "host host-3 is down" }).getByRole("link", { name: "db", exact: true }).waitFor();
    await look("3-host-down");
    await place("Map");
    await page.getByLabel("Host that fails").selectOption("host-2");
    await page.getByRole("table", { name: "Affected volumes" }).getByRole("row", { name: /^db 1 / }).waitFor();
    await place("Events");
    const absence = page.locator("summary").filter({ hasText: "host-3" }).first();
    await absence.getByText(/has been down since/).waitFor();
    rmSync(join(dir, "run", "host-3.hold"));
    await absence.getByText(/was down for/).waitFor();
    await place("Overview");
    await title("Your data is safe");

    log("roll back to the snapshot");
    await place(/^Volumes/);
    await follow("db");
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
    await title("copy");
    refusals.push(/ 404 .*(\/volumes\/|volume=)copy/); // its page may ask once more
    await button("Remove").click();
    await dialog.getByLabel(/Type copy/).fill("copy");
    await submit("Remove");
    await button("Undelete").click();
    await submit("Undelete");
    await title("copy");
    has("copy", "0x11");

    await useTable(admin, refusals);
    await createVM(admin);
    refusals.push(/ 404 .*\/typed\//); // input may still be on its way when a console closes
    await useVM(page);

    log("a viewer, on a phone, may look and not touch");
    const viewer = await person(phoneSize);
    const phone = viewer.page;
    await viewer.logIn(cairn("api", "token", "ann"));
    await phone.getByRole("heading", { name: /Your data is safe/ }).waitFor();
    await phone.goto(new URL("/volumes/db", link).href);
    await phone.getByRole("heading", { name: "db", exact: true }).waitFor();
    for (const name of ["Detach", "Grow", "Remove", "Delete", "Back up", "Restore"]) assert(await phone.getByRole("button", { name, exact: true }).first().isDisabled(), `a viewer may ${name}`);
    await viewer.look("7-phone-volume", ["light"]);

    const token = cairn("api", "token", "rescuer", "--role", "admin");
    log("the cookie alone is no login, and logging out ends the session");
    refusals.push(/ 401 /); // the page may ask once more
    await endSession(page);

    await phone.close();
    await admin.logIn(token);
    await place("Overview");
    await loseMachines(admin, refusals);
  });
  log("no complaint in the browser's console");
}

await withCluster(["--store-size", "2G"], main);
