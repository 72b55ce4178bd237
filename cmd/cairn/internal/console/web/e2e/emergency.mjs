// The console while machines fail for good. This leaves the cluster without a quorum.
import { strict as assert } from "node:assert";
import { cairn, log, switchOff } from "./rig.mjs";

/** It needs a volume db with data on all three hosts. */
export async function loseMachines({ page, open, dialog, button, press, submit, row, look }, refusals) {
  log("the usage of an offline disk is unknown");
  switchOff("host-3");
  await open("/disks");
  await row("Disks", /host-3 down/).getByRole("link").first().click();
  await page.locator("dt:text-is('Used') + dd").getByText("unknown").waitFor();

  log("maintenance of a second host is refused, unless it is forced");
  refusals.push(/ 409 .*\/maintenance$/);
  await open("/hosts/host-2");
  await button("Maintenance").click();
  await dialog.getByLabel(/^Keep VMs/).check();
  await dialog.getByRole("status").getByText(/warning:/i).first().waitFor();
  await press("Maintenance");
  await dialog.getByRole("alert").waitFor();
  await look("8-maintenance-refused", ["light"]);
  await dialog.getByLabel(/^Force it/).check();
  await submit("Maintenance");
  cairn("host", "resume", "host-2");

  log("declare the host lost");
  await open("/hosts/host-3");
  await button("Declare lost").click();
  await dialog.getByText(/^db is rebuilt/).waitFor();
  await dialog.getByLabel(/Type host-3/).fill("host-3");
  await look("9-host-lost", ["light"]);
  await press("Declare lost");
  await page.locator("h2").getByText("Draining").waitFor();

  log("without a quorum, the overview has no figures");
  refusals.push(/ 50[34] /);
  await open("/");
  await page.locator(".numbers").waitFor();
  for (const name of ["meta-2", "meta-3"]) switchOff(name);
  await page.locator(".numbers b").getByText("unknown").nth(3).waitFor();
  assert.doesNotMatch(await page.locator(".numbers").textContent(), /0 of 0|0 B/);
  await look("10-no-quorum", ["light"]);
}
