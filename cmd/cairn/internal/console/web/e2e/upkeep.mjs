// Looking after a cluster from the console: tags, changes of volumes, load charts, a failed disk and a
// recovery. It needs root, for loop devices.
//
//   node e2e/upkeep.mjs [folder for screenshots]
import { strict as assert } from "node:assert";
import { execFileSync } from "node:child_process";
import { rmSync, truncateSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { desktop, phone, visitors } from "./browser.mjs";
import { base, cairn, dir, log, switchOff, withCluster } from "./rig.mjs";

const json = (...args) => JSON.parse(cairn(...args, "-o", "json"));
const rules = join(base, "rules");
process.env.CAIRN_DISK_RULES = `@${rules}`;

/** Runs a command of qemu-io on a detached volume. */
function io(volume, command) {
  execFileSync("qemu-io", ["-f", "raw", cairn("volume", "attach", volume, "--host", "host-1"), "-c", command, "-c", "flush"]);
  cairn("volume", "detach", volume);
}

const loops = [];

function loopDevice(content) {
  const file = join(base, `loop-${loops.length}`);
  writeFileSync(file, content);
  truncateSync(file, 2 ** 31);
  loops.push(execFileSync("losetup", ["--find", "--show", file], { encoding: "utf8" }).trim());
  return loops.at(-1);
}

async function editTags({ open, dialog, button, field, fillRows, submit, look }) {
  log("tags keep their spaces, commas and equals signs");
  cairn("volume", "create", "db", "--size", "64M", "--tag", "owner=Web Team", "--tag", "constructor=x");
  await open("/volumes/db");
  await button("Settings").click();
  await field("Tags: remove row 1").click();
  await field("Tags: add a row").click();
  await field("Tags: name 2").fill("owner");
  await dialog.locator("input:invalid").first().waitFor();
  await field("Tags: name 2").fill("cost centre");
  await field("Tags: value 2").fill("a=1, b");
  await look("tags");
  await submit("Settings");
  const tags = { owner: "Web Team", "cost centre": "a=1, b" };
  assert.deepEqual(json("volume", "show", "db").tags, tags);

  log("so do those of a policy, also when another part of its selection changes");
  await open("/policies");
  await button("Create a policy").click();
  await field("Name").fill("web");
  await dialog.getByLabel("Protect all volumes and VMs").uncheck();
  await fillRows("Volumes with these tags", ...Object.entries(tags));
  await field("Snapshots to keep: daily").fill("3");
  await look("policy", ["light"]);
  await submit("Create a policy");
  await button("Edit").click();
  await fillRows("Volumes", "db");
  await submit("Edit");
  const policy = json("protect", "show", "web");
  assert.deepEqual([policy.tags, policy.volumes, policy.keep], [tags, ["db"], { hourly: 24, daily: 3 }]);
  cairn("protect", "pause", "web");
}

async function changeVolumes({ open, button, field, submit, title, look }, refusals) {
  log("undo a shrink, flatten and rename");
  cairn("volume", "create", "data", "--size", "128M");
  io("data", "write -P 7 100M 64k");
  cairn("volume", "resize", "data", "--size", "64M", "--discard-tail");
  await open("/volumes/data");
  await button("Undo the shrink").waitFor();
  await look("shrunk", ["light"]);
  await button("Undo the shrink").click();
  await submit("Undo the shrink");
  cairn("snapshot", "create", "data", "--name", "s");
  cairn("volume", "clone", "data@s", "clone");
  await open("/volumes/clone");
  await button("Flatten").click();
  await submit("Flatten");
  await button("Flatten").waitFor({ state: "detached" });
  refusals.push(/ 404 .*[/=]clone\b/); // the page may refresh before it follows the new name
  await button("Rename").click();
  await field("New name").fill("own");
  await submit("Rename");
  await title("own");
  assert.equal(json("volume", "show", "own").origin, undefined);
  io("own", "read -P 7 100M 64k");
}

async function readHosts({ page, open, row, look }) {
  log("the table of hosts fits, and a host has a version and charts");
  await page.route("**/api/v1/hosts", async (route) => {
    const hosts = await (await route.fetch()).json();
    await route.fulfill({ json: hosts.map((h) => ({ ...h, controlAddr: "192.168.100.101:7111", labels: { rack: "row-12-rack-7", zone: "frankfurt-east", kind: "storage" } })) });
  });
  await open("/hosts");
  await row("Hosts", /host-1 .* on \d+ CPU/).waitFor();
  await look("hosts", ["light"]);
  assert.equal(await page.getByRole("table", { name: "Hosts" }).evaluate((t) => t.parentElement.scrollWidth - t.parentElement.clientWidth), 0);
  await page.unrouteAll({ behavior: "wait" });
  await open("/hosts/host-1");
  assert.match(await page.locator("dt:text-is('Version') + dd").textContent(), /^\d+\.\d+/);
  await awaitLoad(page);
  await look("host");
}

const chart = (page, name) => page.getByRole("figure", { name: `${name} over time` });

async function awaitLoad(page) {
  await chart(page, "CPU").getByText(/\d %/).waitFor();
  await chart(page, "Memory").getByText(/\d [MGT]iB/).nth(1).waitFor();
}

function startTenantVM() {
  cairn("tenant", "create", "acme");
  cairn("volume", "create", "acme.vm", "--size", "4M", "--tenant", "acme");
  cairn("vm", "create", "acme.vm", "--volume", "acme.vm", "--memory", "64M", "--tenant", "acme");
  cairn("vm", "start", "acme.vm");
}

async function readVM({ page, open, logIn, title, look }) {
  log("a tenant sees the charts of its VM, whose traffic is unknown");
  await logIn(cairn("api", "token", "bob", "--tenant", "acme"));
  await title("Volumes of acme");
  await open("/vms/acme.vm");
  await awaitLoad(page);
  await chart(page, "Network").getByText(/^Unknown/).waitFor();
  await look("vm", ["light"]);
  await page.close();
  cairn("vm", "stop", "acme.vm", "--force");
}

async function changeDisks({ page, open, dialog, button, field, submit, row, look }, refusals) {
  const device = (path, state) => dialog.getByRole("radio", { name: new RegExp(`^${path} 2 GiB ${state}`) });
  log("replace a failed disk from its finding");
  const [old] = json("host", "show", "host-2").stores;
  writeFileSync(rules, `host-2/${basename(old.path)}: write fails EIO`);
  const used = loopDevice("data");
  for (let i = 0; i < 100 && !json("host", "show", "host-2").stores[0].state.startsWith("failed"); i++) io("data", "write -P 7 0 64k");
  await page.route("**/api/v1/overview*", async (route) => {
    const response = await route.fetch(); // with the advice for a disk that has the only replica of a damaged block
    await route.fulfill({ response, body: (await response.text()).replace(/cairn store drain \w+/g, "$& --accept-loss") });
  });
  await open("/");
  await button("Give up unreadable blocks").first().click();
  await dialog.getByText(`${old.id.slice(0, 8)} --accept-loss`).waitFor();
  await page.route("**/api/v1/overview*", async (route) => {
    const overview = await (await route.fetch()).json();
    await route.fulfill({ json: { ...overview, problems: [], volumes: { ...overview.volumes, unavailable: 77 } } });
  });
  await page.locator("h1", { hasText: "77 volumes unavailable" }).waitFor();
  assert(await dialog.isVisible(), "the dialog has closed because the findings changed");
  await page.unrouteAll({ behavior: "wait" });
  await open("/");
  await button("Replace").first().click();
  await device(used, "holds data").waitFor();
  const empty = loopDevice("");
  await button("Scan again").click();
  await device(empty, "free").check();
  await dialog.getByText(`cairn store replace ${old.id.slice(0, 8)} /dev/`).waitFor();
  await look("replace-disk");
  await submit("Replace");
  await open("/disks");
  await row("Disks", new RegExp(`${basename(empty)} .*host-2 ok`)).waitFor();
  await row("Disks", /host-2/).nth(1).waitFor({ state: "detached" });
  assert.match(cairn("host", "devices", "host-2"), new RegExp(`${empty} +2 GiB .* store +\\w+ of host host-2`));

  log("a host without the list gets a text field");
  refusals.push(/ 501 .*\/devices$/);
  await page.route("**/hosts/host-3/devices", (route) => route.fulfill({ status: 501, json: { error: { kind: "unsupported", text: "it is too old" } } }));
  await button("Add a disk").click();
  const [erase, add] = [dialog.getByLabel(/^Erase the data/), dialog.getByRole("button", { name: "Add a disk" })];
  await device(used, "holds data").check();
  await erase.check();
  await field("Host").selectOption("host-3");
  await dialog.getByText(/it is too old/).waitFor();
  await field("Path of the new disk").waitFor();
  assert.equal(await erase.isChecked(), false);

  log("a store cannot be chosen, and a disk with data must be erased");
  await field("Host").selectOption("host-1");
  await device(used, "holds data").check();
  assert.deepEqual([await device(empty, "store").isDisabled(), await add.isDisabled()], [true, true]);
  await erase.check();
  await page.setViewportSize(phone);
  await look("add-disk", ["light"]);
  await page.setViewportSize(desktop);
  await submit("Add a disk");
  await row("Disks", new RegExp(`${basename(used)} .*host-1 ok`)).waitFor();
}

async function recover({ page, open, dialog, button, submit, row, look }, refusals) {
  log("recover a volume from a replica that has missed a write");
  cairn("volume", "create", "last", "--size", "4M");
  io("last", "write -P 1 0 64k");
  switchOff("host-3");
  io("last", "write -P 2 0 64k");
  ["host-1", "host-2"].forEach(switchOff);
  rmSync(join(dir, "run", "host-3.hold"));
  await open("/disks");
  for (const state of [/host-1 down/, /host-2 down/, /host-3 ok/]) await row("Disks", state).first().waitFor();
  refusals.push(/ 409 .*\/recover$/);
  await open("/volumes/last");
  await button("Recover").click();
  await dialog.getByLabel(/Type last/).fill("last");
  for (const host of ["host-1", "host-2"]) {
    await dialog.getByText(/has an in-sync replica but is unreachable/).waitFor();
    assert(await dialog.getByRole("button", { name: "Recover", exact: true }).isDisabled());
    await dialog.getByLabel(`on ${host} is permanently lost`).click();
  }
  await dialog.getByText(/Replica on host-3 .*out of sync/).waitFor();

  log("the report of a slow comparison comes from its task");
  const asTask = async (route) => {
    await route.fetch();
    const tasks = await (await route.fetch({ url: new URL("/api/v1/tasks", page.url()).href, method: "GET" })).json();
    await route.fulfill({ status: 202, json: tasks.find((t) => t.command.includes("volume recover") && t.state === "done") });
  };
  await page.route("**/recover", asTask, { times: 1 });
  await Promise.all([page.waitForResponse(/\/tasks\/\d+$/), button("Compare again").click()]);
  await dialog.getByText(/Replica on host-3/).waitFor();
  await dialog.getByText(/cairn volume recover last .*--accept/).waitFor();
  await look("recover");
  assert.equal(json("volume", "show", "last").recovered, undefined);
  await submit("Recover");
  await page.locator("dt:text-is('Recovered')").waitFor();
}

try {
  await withCluster(["--meta-nodes", "1", "--store-size", "2G"], async (browser, link) => {
    const { person, refusals, run } = await visitors(browser, link, process.argv[2]);
    await run(async () => {
      startTenantVM();
      const admin = await person(desktop);
      await admin.page.goto(link);
      await admin.place(/^Volumes/);
      await editTags(admin);
      await changeVolumes(admin, refusals);
      await readHosts(admin);
      await readVM(await person(desktop));
      await changeDisks(admin, refusals);
      await recover(admin, refusals);
    });
  });
} finally {
  for (const loop of loops) execFileSync("losetup", ["--detach", loop]);
}
