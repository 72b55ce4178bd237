// An administrator runs a cluster from the console alone: from adding a host to restoring a VM and
// handing a tenant its login. Every page is checked healthy and degraded, at desktop and phone width.
//
//   node e2e/story.mjs [folder for screenshots]
import { strict as assert } from "node:assert";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { desktop, phone, visitors } from "./browser.mjs";
import { manageNotifications } from "./notifications.mjs";
import { bootSector, talkToGuest } from "./reach.mjs";
import { base, dir, joinHost, log, pidOf, start, withCluster } from "./rig.mjs";
import { sshKey } from "./vms.mjs";

const shots = process.argv[2];

async function addHost({ place, button, press, dialog, row }) {
  log("add a host");
  await place(/^Hosts/);
  await button("Add a host").click();
  await press("Add a host");
  joinHost(4, (await dialog.getByText(/^cairn host join /).textContent()).split(" ").pop());
  await press("Close");
  await row("Hosts", /host-4 .* up/).waitFor();
}

async function createVolume({ place, button, field, submit, title }, name) {
  await place(/^Volumes/);
  await button("Create a volume").click();
  await field("Name").fill(name);
  await field("Size").fill("1");
  await submit("Create a volume");
  await title(name);
}

async function attach({ page, button, field, submit }, host) {
  await button("Attach").click();
  await field("Host").selectOption(host);
  await submit("Attach");
  return page.locator("dd code").filter({ hasText: "nbd+unix" }).textContent();
}

/** Two volumes, one of them with a client that keeps reading and writing. */
async function createVolumes(admin) {
  log("create volumes");
  await createVolume(admin, "logs");
  await attach(admin, "host-3");
  await createVolume(admin, "db");
  const load = ["--name=db", "--ioengine=nbd", "--rw=randrw", "--rwmixread=70", "--bs=16k", "--size=192M", "--rate_iops=140,60", "--rate_process=poisson", "--time_based", "--runtime=1h"];
  start([...load, `--uri=${await attach(admin, "host-1")}`], "ignore", "fio");
  await admin.button("Settings").click();
  await admin.fillRows("Tags", ["tier", "gold"]);
  await admin.submit("Settings");
}

async function upload({ place, button, field, submit, row }, name, file, buffer) {
  await place("Images");
  await button("Upload an image").click();
  await field("Name").fill(name);
  await field("File").setInputFiles({ name: file, mimeType: "application/octet-stream", buffer });
  await submit("Upload an image");
  await row("Images", new RegExp(`${name} .*${file}`)).waitFor();
}

async function startVM({ page, button, submit }) {
  await button("Start").click();
  await submit("Start");
  await talkToGuest(page);
  await button("Close").click();
}

async function bootVM(admin) {
  const { page, place, button, field, submit, title, row, look } = admin;
  log("upload an image, and boot a VM from it");
  await upload(admin, "base", "base.raw", Buffer.concat([bootSector(), Buffer.alloc(4 << 20)]));
  await row("Images", /^base/).getByRole("button", { name: "Create a VM" }).click();
  await field("Name").fill("web");
  await field("SSH public keys").fill(sshKey());
  await field("Memory").fill("0.125");
  await look("create-vm");
  await submit("Create a VM");
  await title("web");
  await button("Edit").click();
  await field("vCPUs").fill("2");
  await submit("Edit");
  await startVM(admin);

  log("snapshot, migrate and clone it");
  await button("Take a snapshot").click();
  await field("Name").fill("first");
  await submit("Take a snapshot");
  const target = await page.locator("dd").first().textContent() === "host-1" ? "host-2" : "host-1";
  await button("Migrate").click();
  await field("Host").selectOption(target);
  await submit("Migrate");
  await page.locator("dd").first().getByText(target).waitFor();
  await row("Snapshots", /^first/).getByRole("button", { name: "Clone" }).click();
  await submit("Clone");
  await title("web-clone");

  log("create a VM with an installer");
  await upload(admin, "setup", "setup.iso", Buffer.alloc(1 << 20, 1));
  await row("Images", /^setup/).getByRole("button", { name: "Create a VM" }).click();
  await field("Name").fill("desktop");
  await field("Size of the new disk").fill("1");
  await admin.dialog.getByLabel("The guest is Windows").check();
  await submit("Create a VM");
  await page.getByText(/cdrom0: desktop/).waitFor();
  await place(/^VMs/);
}

async function protect({ page, place, button, field, fillRows, dialog, press, submit, title, row }) {
  log("add a repository, and set a backup policy");
  await place("Repositories");
  await button("Add a repository").click();
  await field("Name").fill("nas");
  await field("Location").fill(join(base, "nas"));
  await fillRows("Hosts that can reach it", "host-1", "host-2");
  await field("Passphrase").fill("a passphrase for this test");
  await press("Add a repository");
  await dialog.getByText(/recovery phrase/).waitFor();
  await press("Close");
  await place("Policies");
  await button("Create a policy").click();
  await field("Name").fill("nightly");
  await dialog.getByLabel("Protect all volumes and VMs").uncheck();
  await fillRows("VMs", "web");
  await fillRows("Volumes with these tags", ["tier", "gold"]);
  await dialog.getByLabel("Also back up the cluster's metadata").check();
  await dialog.getByText(/--metadata( |$)/).waitFor();
  await dialog.getByLabel("Also back up the cluster's metadata").uncheck();
  await submit("Create a policy");
  await title("nightly");
  await button("Run now").click();
  await submit("Run now");
  for (const name of ["web", "db"]) await row("Recovery points", new RegExp(`${name} backup (good|drilled)`)).first().waitFor();

  log("test that the backups restore, and change one setting");
  await button("Test a restore").click();
  await submit("Test a restore");
  await row("Protected objects", /^web .*passed/).waitFor();
  await button("Edit").click();
  await field("Backups to keep: daily").fill("14");
  await field("Backups to keep: weekly").fill("");
  await submit("Edit");
  await page.getByText(/to nas, keeping daily=14/).waitFor();
  await place(/^Volumes/);
  await row("Volumes", /db .*tier=gold .* ago/).waitFor();
  await row("Volumes", /logs .*none by a policy/).waitFor();
}

async function createTenant(admin, user) {
  const { place, button, field, submit, press, dialog, row } = admin;
  log("create a tenant, whose user sees only its own objects");
  await place("Tenants");
  await button("Create a tenant").click();
  await field("Name").fill("acme");
  await field("Size of all volumes").fill("50");
  await submit("Create a tenant");
  await row("Tenants", /^acme 0 B of 50 GiB/).waitFor();
  await place("Users");
  await button("Add a user").click();
  await field("Name").fill("bob");
  await field("Tenant").selectOption("acme");
  await press("Add a user");
  const token = await dialog.locator(".result code").textContent();
  await press("Close");

  await user.logIn(token);
  await user.page.getByText("No volumes yet").waitFor();
  await createVolume(user, "acme.data");
  const pages = await user.page.getByRole("navigation").getByRole("link").allTextContents();
  assert.deepEqual(pages.filter((p) => /Hosts|Disks|Metadata|Audit|Overview/.test(p)), []);
  for (const name of pages) {
    await user.place(name.trim());
    await settled(user.page);
    assert.doesNotMatch(await user.page.getByRole("main").innerText(), /\b(db|logs|web|base|nas|nightly|host-\d)\b/, name);
  }
  await user.place(/^Volumes/);
  await user.row("Volumes", /acme\.data/).waitFor();
  await user.look("tenant", ["light"]);
  await place("Audit log");
  await row("Audit log", /acme\/bob HTTP POST \/volumes/).first().waitFor();
  await row("Audit log", /acme\/bob Do create_volume volume acme\.data created.* meta-\d/).waitFor();
}

/** Waits until a page has its data. */
async function settled(page) {
  await page.getByRole("heading", { level: 1 }).filter({ hasNotText: "Checking" }).waitFor();
  await page.waitForFunction(() => !document.querySelector("main").textContent.includes("Loading…"));
}

/** The pictures of the manual: their file names, heights and themes, by page. */
const pictures = { "healthy-overview": ["console", 860, "light"], "degraded-overview": ["console-host-down", 640, "light"], "healthy-volumes": ["console-volumes", 720, "dark"] };

async function manualPicture(page, of) {
  if (!shots || !pictures[of]) return;
  const [name, height, colorScheme] = pictures[of];
  await page.emulateMedia({ colorScheme });
  await page.setViewportSize({ ...desktop, height });
  await page.screenshot({ path: join(shots, `${name}.png`) });
}

async function tour(admin, state) {
  log(`look at every page, ${state}`);
  const { page, place, look, row } = admin;
  await place("Disks");
  const disk = await row("Disks", /host-1/).getByRole("link").first().getAttribute("href");
  const lists = await page.getByRole("navigation").getByRole("link").evaluateAll((links) => links.map((a) => a.getAttribute("href")));
  for (const path of [...lists, "/volumes/db", "/vms/web", "/hosts/host-3", "/policies/nightly", disk]) {
    const name = path === disk ? "disk" : path.slice(1).replace("/", "-") || "overview";
    await page.goto(new URL(path, page.url()).href);
    await settled(page);
    await look(`${state}-${name}`, state === "healthy" ? ["dark", "light"] : ["light"]);
    await manualPicture(page, `${state}-${name}`);
    await page.setViewportSize(phone);
    await look(`${state}-${name}-phone`, ["light"]);
    await page.setViewportSize(desktop);
  }
}

async function zoom({ page, button }) {
  log("read values from a chart, and zoom into it");
  const chart = page.getByRole("figure", { name: "IOPS over time" });
  await chart.scrollIntoViewIfNeeded();
  const { x, y, width } = await chart.locator(".u-over").boundingBox();
  await page.mouse.move(x + width * 0.6, y + 20);
  await chart.locator(".u-series", { hasText: /reads[1-9]\d*\/s/ }).waitFor();
  await page.mouse.down();
  await page.mouse.move(x + width * 0.9, y + 20, { steps: 4 });
  await page.mouse.up();
  await button("Reset zoom").click();
  await page.getByText(/growing over/i).waitFor();
}

async function loseHost(admin) {
  const { page, place, title, button, submit, row } = admin;
  log("the dialog for a maintenance says what it would interrupt");
  await page.goto(new URL("/hosts/host-3", page.url()).href);
  await button("Maintenance").click();
  await admin.dialog.getByRole("status").getByText(/logs/).waitFor();
  await admin.look("maintenance");
  await admin.press("Cancel");

  log("lose a host, and see which volumes are unavailable");
  writeFileSync(join(dir, "run", "host-3.hold"), "");
  process.kill(pidOf("host-3"), "SIGKILL");
  await place("Overview");
  await title("1 volume unavailable");
  const card = page.getByRole("list", { name: /^Problems/ }).locator("> li").filter({ hasText: "host-3" });
  await card.getByRole("heading", { name: /host host-3 is down/ }).waitFor();
  assert.equal(await card.count(), 1, "the host's failure has several cards");
  await card.locator("dl > div").filter({ hasText: "Unavailable" }).getByRole("link", { name: "logs", exact: true }).waitFor();
  await place(/^Volumes/);
  await button(/^Unavailable/).click();
  await row("Volumes", /logs unavailable/).waitFor();
  await tour(admin, "degraded");

  log("serve the volume elsewhere with the finding's button");
  await place("Overview");
  await button("Serve logs elsewhere").click();
  await submit("Serve logs elsewhere");
  await title(/cluster is degraded|at risk/);
  rmSync(join(dir, "run", "host-3.hold"));
  await title("Your data is safe");
}

async function replaceDisk({ page, place, row, field, dialog, submit }) {
  log("replace a disk");
  await place("Disks");
  await row("Disks", /host-2/).getByRole("button", { name: "Replace" }).click();
  await field("A file, or another path").check();
  await field("Path of the new disk").fill(join(base, "new-disk"));
  await field("Size of the file").fill("8");
  await dialog.getByLabel(/on demand/).check();
  await submit("Replace");
  await row("Disks", /new-disk .*host-2 ok/).waitFor();
  await row("Disks", /host-2/).nth(1).waitFor({ state: "detached" });
  await page.getByRole("button", { name: /^Tasks/ }).click();
  await page.getByRole("table", { name: "Tasks" }).getByText(/safe to remove/).first().waitFor();
  await page.getByRole("button", { name: /^Tasks/ }).click();
}

async function restoreVM(admin) {
  const { place, row, submit, title } = admin;
  log("restore the VM, and boot the copy");
  await place("Backups");
  await row("Backups of VMs", /web/).first().getByRole("button", { name: "Restore" }).click();
  await submit("Restore");
  await title("web-restored");
  await startVM(admin);
}

await withCluster(["--store-size", "8G"], async (browser, link) => {
  const { person, run } = await visitors(browser, link, shots);
  await run(async () => {
    const admin = await person(desktop);
    await admin.page.goto(link);
    await admin.title("Your data is safe");
    await createVolumes(admin);
    await addHost(admin);
    await bootVM(admin);
    await protect(admin);
    await createTenant(admin, await person(desktop));
    await manageNotifications(admin);
    await admin.place("Overview");
    await zoom(admin);
    await tour(admin, "healthy");
    await loseHost(admin);
    await replaceDisk(admin);
    await restoreVM(admin);
  });
  log("no page has a complaint");
});
