// An administrator manages the targets of notifications.
import { strict as assert } from "node:assert";
import { once } from "node:events";
import { createServer } from "node:http";
import { log } from "./rig.mjs";

export async function manageNotifications({ page, place, button, field, submit, row, look }) {
  log("add, test, change and remove notification targets");
  const paths = [];
  const hook = createServer((request, response) => {
    paths.push(request.url);
    response.end();
  });
  await once(hook.listen(0, "127.0.0.1").unref(), "listening");
  const server = `127.0.0.1:${hook.address().port}`;
  const target = (text) => row("Notification targets", text);
  const open = (text, name) => target(text).getByRole("button", { name }).click();

  await place("Notifications");
  await button("Add a webhook").click();
  await field("Name").fill("chat");
  await field("URL").fill(`http://${server}/s3cret`);
  await submit("Add a webhook");
  await open(/^chat/, "Test");
  await submit("Test");
  assert.equal(paths[0], "/s3cret");

  await button("Add mail recipients").click();
  for (const [label, text] of Object.entries({ Name: "ops", "Mail server": server, Sender: "cairn@example.com", Recipients: "a@example.com", User: "cairn", Password: "s3cret" })) await field(label).fill(text);
  await field("Paused").check();
  await look("notifications-add");
  await submit("Add mail recipients");
  await open(/^ops/, "Change");
  await field("Recipients").fill("a@example.com\nb@example.com\n");
  await submit("Change");
  await target(/a@example.com, b@example.com warning paused/).waitFor();
  await look("notifications");
  assert.doesNotMatch(await page.content(), /s3cret/);
  for (const name of [/^chat/, /^ops/]) {
    await open(name, "Remove");
    await submit("Remove");
  }
  await page.getByText("No targets yet").waitFor();
  hook.close();
}
