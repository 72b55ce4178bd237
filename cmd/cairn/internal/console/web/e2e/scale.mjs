// How long the first screen takes in a large cluster, and how much more memory its node needs.
// Every host is a process on this machine, about 20 MB each.
//
//   node e2e/scale.mjs [hosts] [volumes]
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { base, cairn, dir, log, pidOf, start, withCluster } from "./rig.mjs";

const hosts = Number(process.argv[2] ?? 200);
const volumes = Number(process.argv[3] ?? 10_000);
const rounds = 5;

async function grow() {
  const like = readFileSync(join(dir, "host-1", "config.toml"), "utf8").match(/^(cluster|meta) = .*$/gm);
  const token = cairn("host", "token", "--uses", String(hosts));
  for (let n = 4; n <= hosts; n++) {
    const [own, addr] = [join(base, `h${n}`), `127.1.${n >> 8}.${n & 255}`];
    const lines = [`name = "host-${n}"`, ...like, `dir = "${own}"`, `nbd = "${own}/nbd.sock"`, `data = "${addr}:17110"`, `control = "${addr}:17111"`, `join_token = "${token}"`];
    writeFileSync(`${own}.toml`, [...lines, "[[store]]", `path = "${own}/store"`, 'size = "1G"', "thin = true"].join("\n"));
    start(["host", "run", "--config", `${own}.toml`]);
    await sleep(50);
  }
  for (let n = 0; n < volumes; n += 250) cairn("volume", "create", ...Array.from({ length: Math.min(250, volumes - n) }, (_, i) => `v-${n + i}`), "--size", "256M");
  for (let tries = 0; JSON.parse(cairn("host", "ls", "-o", "json")).filter((h) => h.up).length < hosts; tries++) {
    if (tries === 120) throw new Error(`${hosts} hosts are not up after two minutes`);
    await sleep(1000);
  }
}

const memoryMB = (pid, what) => Number(new RegExp(`${what}:\\s*(\\d+)`).exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]) * 1.024e-3;

await withCluster(["--store-size", "1G"], async (browser, link) => {
  await grow();
  log(`${hosts} hosts, ${volumes} volumes`);
  const node = pidOf("meta-1");
  writeFileSync(`/proc/${node}/clear_refs`, "5"); // its peak counts from here
  const before = memoryMB(node, "VmRSS");
  const times = [];
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
  for (let n = 0; n < rounds; n++) {
    const page = await context.newPage();
    await page.addInitScript(() => new MutationObserver(() => document.querySelector(".numbers") && (window.shownAt ??= performance.now())).observe(document, { childList: true, subtree: true }));
    page.setDefaultTimeout(120_000);
    await page.goto(n ? new URL("/", link).href : link);
    await page.getByText(`of ${hosts}`).first().waitFor();
    times.push(Math.round(await page.evaluate(() => window.shownAt)));
    const [asked, answered] = await page.evaluate(() => performance.getEntriesByType("resource").filter((r) => r.name.endsWith("/summary")).flatMap((r) => [r.startTime, r.responseEnd].map(Math.round)));
    log(`first screen after ${times.at(-1)} ms: its data was asked for after ${asked}, and there after ${answered}`);
    await sleep(3000); // all else that the page asks for
    await page.close();
  }
  log(`median: ${times.toSorted((a, b) => a - b)[rounds >> 1]} ms`);
  log(`the node's memory: ${before.toFixed(0)} MB before, at most ${(memoryMB(node, "VmHWM") - before).toFixed(0)} MB more`);
});
