// The steps of the browser test that import an image, define a network and create a VM from both.
import { strict as assert } from "node:assert";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { cairn, log } from "./rig.mjs";

const json = (...args) => JSON.parse(cairn(...args, "-o", "json"));

/** A line of authorized_keys with a new key. */
export function sshKey() {
  const key = Buffer.from(generateKeyPairSync("ed25519").publicKey.export({ format: "jwk" }).x, "base64url");
  const field = (b) => Buffer.concat([Buffer.from([0, 0, 0, b.length]), b]);
  return `ssh-ed25519 ${Buffer.concat([field(Buffer.from("ssh-ed25519")), field(key)]).toString("base64")} test`;
}

export async function createVM({ page, dialog, button, field, fillRows, submit, place, title, look }) {
  log("import an image");
  const server = createServer((_, res) => res.setHeader("Content-Length", 1 << 20).end(Buffer.alloc(1 << 20, 0x33))).listen(0, "127.0.0.1");
  await once(server, "listening");
  try {
    await place("Images");
    await button("Import from a URL").click();
    await field("Name").fill("base");
    await field("URL").fill(`http://127.0.0.1:${server.address().port}/base.raw`);
    await submit("Import from a URL");
    await page.getByRole("table", { name: "Images" }).getByRole("row", { name: /^base 1 MiB/ }).waitFor();
  } finally {
    server.close();
  }

  log("create a network; editing it keeps the settings that the dialog does not show");
  await place("VM networks");
  await button("Create a network").click();
  await field("Name").fill("lan");
  await field("Bridge").fill("br0");
  await fillRows("Subnets", "10.0.5.0/24");
  await submit("Create a network");
  cairn("vm", "network", "set", "lan", "--mtu", "1400", "--vlan", "7");
  await page.getByRole("row", { name: /^lan br0 7 / }).waitFor();
  await button("Edit").click();
  await fillRows("Gateways", "10.0.5.1");
  await submit("Edit");
  const [lan] = json("vm", "network", "ls");
  assert.deepEqual([lan.mtu, lan.vlan, lan.gateways], [1400, 7, ["10.0.5.1"]]);
  await button("Create a network").click();
  await field("Name").fill("lan");
  await dialog.locator("#field-name:invalid").waitFor();
  await dialog.getByRole("button", { name: "Cancel" }).click();

  log("create a VM from the image, with a key, a NIC and UEFI");
  await place(/^VMs/);
  await button("Create a VM").click();
  await field("Name").fill("web");
  await field("SSH public keys").fill(sshKey());
  await field("Firmware").selectOption("uefi");
  await dialog.getByText(/cairn vm create web --image base .*--nic network=lan --firmware uefi --ssh-key/).waitFor();
  await look("create-vm", ["light"]);
  await submit("Create a VM");
  await title("web");
  assert.deepEqual(json("image", "ls").map((i) => i.clones), [["web"]]);

  log("the VM's own volumes cannot be detached, and neither they nor the image can be added as disks");
  await page.getByText("(UEFI variables)").waitFor();
  assert.equal(await button("Detach").count(), 0);
  cairn("volume", "create", "spare", "--size", "4M");
  await button("Add a disk").click();
  await dialog.locator("option[value=spare]").waitFor({ state: "attached" });
  assert.equal(await dialog.locator("option[value=base], option[value^=web]").count(), 0);
  await dialog.getByRole("button", { name: "Cancel" }).click();
  cairn("volume", "rm", "spare");

  log("add a NIC and remove the first");
  await button("Add a NIC").click();
  await fillRows("Allowed inbound traffic", "tcp:22", "tcp:443");
  await submit("Add a NIC");
  await page.getByText(/nic1: lan, .*10\.0\.5\.\d+/).waitFor();
  await look("vm", ["light"]);
  await button("Unplug").first().click();
  await submit("Unplug");
  assert.deepEqual(json("vm", "show", "web").nics.map((n) => [n.name, n.allow]), [["nic1", ["tcp:22", "tcp:443"]]]);
}
