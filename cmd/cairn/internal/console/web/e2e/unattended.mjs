// The provider and the browser of TestLongUnattendedCluster in cmd/packaging. Each line of standard input
// names a step and its arguments. The step's result is a line on file descriptor 3.
import { rmSync, writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { desktop, visitors } from "./browser.mjs";
import { certificate, signOn, startProvider } from "./provider.mjs";
import { base, launchBrowser } from "./rig.mjs";

const shots = process.argv[2];
let browser, provider, users, ann;

const steps = {
  async register(secret, ...consoles) {
    const client = { client_id: "cairn", client_secret: secret, redirect_uris: consoles.map((url) => `${url}/login/callback`) };
    provider = await startProvider(client, { ann: ["storage-admins"] });
    return `${provider.issuer} ${certificate}`;
  },

  async signOn(url) {
    browser = await launchBrowser();
    users = await visitors(browser, url, shots, [provider.issuer]);
    ann = await users.person(desktop);
    await users.run(async () => {
      await signOn(ann, url, "ann");
      await ann.page.getByRole("banner").getByText("sso:ann@example.com admin").waitFor();
    });
  },

  replace: (device) =>
    users.run(async () => {
      const { page, dialog, button, submit, row, look } = ann;
      await button("Replace").first().click();
      await dialog.getByRole("radio", { name: new RegExp(`^${device} .* free`) }).check();
      await look("replace", ["light"]);
      await submit("Replace");
      await page.getByRole("button", { name: /^Tasks/ }).click();
      await row("Tasks", /sso:ann@example.com done.*safe to remove/).waitFor();
      await look("replaced", ["light"]);
    }),
};

try {
  for await (const line of createInterface({ input: process.stdin })) {
    const [step, ...args] = line.split(" ");
    writeSync(3, `${(await steps[step](...args)) ?? ""}\n`);
  }
} finally {
  await browser?.close();
  provider?.stop();
  rmSync(base, { recursive: true, force: true });
}
