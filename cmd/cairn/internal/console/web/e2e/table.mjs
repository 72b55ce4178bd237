// The steps of the browser test that sort, filter and select rows.
import { strict as assert } from "node:assert";
import { cairn, log } from "./rig.mjs";

export async function useTable({ page, dialog, button, fillRows, press, place, submit, row }, refusals) {
  const table = page.getByRole("table", { name: "Volumes", exact: true });
  const names = () => table.locator("tbody tr td:nth-child(2)").allTextContents();
  const filter = page.getByLabel("Filter Volumes");

  log("sort and filter the volumes");
  cairn("volume", "create", "x-10", "x-9", "--size", "4M");
  cairn("volume", "create", "x-big", "--size", "8M", "--tag", "team=web");
  cairn("volume", "attach", "x-9");
  await place(/^Volumes/);
  await filter.fill("x-");
  await row("Volumes", /x-9 .*host-/).waitFor();
  await row("Volumes", /x-big/).waitFor();
  assert.deepEqual(await names(), ["x-9", "x-10", "x-big"]);
  await button("Size").click();
  await button("Size").press("Enter");
  await table.locator("th[aria-sort=descending]").waitFor();
  assert.equal((await names())[0], "x-big");

  log("a bulk action applies only to selected rows that the filter shows");
  await page.getByLabel(/^Select all/).check();
  await filter.fill("team=web");
  await button("Set tags").click();
  await fillRows("Tags to add", ["tier", "gold"]);
  await submit("Set tags");
  await filter.fill("x-");
  await row("Volumes", /x-big .*tier=gold/).waitFor();
  assert.equal(await table.getByText("tier=gold").count(), 1);

  log("an edit does not undo what someone else changes while its dialog is open");
  await table.getByRole("link", { name: "x-10" }).click();
  await button("Settings").click();
  cairn("volume", "set", "x-10", "--tag", "added=meanwhile");
  await page.getByRole("main").getByText("added=meanwhile").first().waitFor();
  await dialog.getByRole("button", { name: "Settings" }).click();
  await dialog.getByRole("alert").getByText("Nothing was done").waitFor();
  await dialog.getByRole("button", { name: "Cancel" }).click();
  await button("Settings").click();
  await dialog.getByLabel(/IOPS/).first().fill("500");
  await submit("Settings");
  assert.match(cairn("volume", "show", "x-10"), /added=meanwhile/);
  await place(/^Volumes/);
  await filter.fill("x-");
  await row("Volumes", /x-big/).waitFor();
  await page.getByLabel(/^Select all/).check();

  log("a bulk action names the rows for which it fails, and a second try repeats only those");
  refusals.push(/ 409 .*\/volumes\/id/, / 404 .*\/volumes\/id.*only=command/);
  await button("Remove").click();
  await dialog.getByLabel(/Type 3 volumes/).fill("3 volumes");
  await press("Remove");
  await dialog.getByText("1 of 3 failed.").waitFor();
  await dialog.getByText(/^x-9: /).waitFor();
  cairn("volume", "detach", "x-9");
  await submit("Remove");
  await page.getByText("Nothing matches the filter.").waitFor();
}
