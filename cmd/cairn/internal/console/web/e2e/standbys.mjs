// The console of a second site: it follows another cluster's backups, and takes over.
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { visitors, desktop } from "./browser.mjs";
import { base, cairn, log, start, withCluster } from "./rig.mjs";

const small = ["--hosts", "1", "--meta-nodes", "1"];
const repository = join(base, "repository");

async function backUpFirstSite() {
  const at = ["--dir", join(base, "a")];
  const up = start(["up", ...at, ...small], "pipe");
  await new Promise((done, fail) => {
    up.stderr.on("data", (b) => String(b).includes("Ctrl-C") && done());
    up.once("exit", (code) => fail(new Error(`the first site ended with ${code}`)));
  });
  for (const line of ["volume create db --size 4M", `repo add a ${repository} --hosts all --no-encrypt`, "protect set prod --all --every 1h --to a --keep-backups last=2", "protect run prod", "down"]) {
    execFileSync(process.env.CAIRN_BIN, [...line.split(" "), ...at], { stdio: "pipe" });
  }
}

await withCluster(small, async (browser, link) => {
  await backUpFirstSite();
  const { person, run } = await visitors(browser, link, process.argv[2]);
  await run(async () => {
    const { page, dialog, button, field, place, row, submit, look } = await person(desktop);
    await page.goto(link);
    log("follow the first site's repository");
    await place("Repositories");
    await button("Add a repository").click();
    await field("Name").fill("a");
    await dialog.getByLabel(/^Location/).fill(repository);
    await dialog.getByLabel(/^Read-only/).check();
    await dialog.getByLabel("Encrypt the backups").uncheck();
    await submit("Add a repository");
    await row("Repositories", /read-only/).waitFor();
    await place("Policies");
    await button("Create a policy").click();
    await field("Name").fill("dr");
    await dialog.getByLabel(/^Purpose/).selectOption("a");
    await submit("Create a policy");
    await row("Protected objects", /^db /).waitFor();
    await look("standby-policy", ["light"]);
    await place("Standbys");
    await row("Standbys", /db volume following \d+ (s|min)/).waitFor();
    await look("standbys");

    log("fail over");
    await button("Fail over").click();
    await dialog.getByText(/does not stop the other site/).waitFor();
    await dialog.getByLabel(/Type db/).fill("db");
    await submit("Fail over");
    await row("Standbys", /db volume active, not backed up/).waitFor();
    cairn("volume", "attach", "db");
  });
});
