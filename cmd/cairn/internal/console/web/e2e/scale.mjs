// How long the first screen, a sort and a filter take in a large cluster, and how much more memory its node needs.
// Every host is a process on this machine, about 20 MB each. They get only idle CPU time, because real
// hosts do not share the cores of the metadata nodes and the browser.
//
//   node e2e/scale.mjs [hosts] [volumes]
import { readFileSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { cairn, joinHost, log, pidOf, withCluster } from "./rig.mjs";

const hosts = Number(process.argv[2] ?? 200);
const volumes = Number(process.argv[3] ?? 10_000);
const rounds = 9;

async function grow() {
  const token = cairn("host", "token", "--uses", String(hosts));
  for (let n = 4; n <= hosts; n++) {
    joinHost(n, token, "1G", true);
    await sleep(50);
  }
  for (let n = 0; n < volumes; n += 250) cairn("volume", "create", ...Array.from({ length: Math.min(250, volumes - n) }, (_, i) => `v-${n + i}`), "--size", "256M");
  for (let tries = 0; JSON.parse(cairn("host", "ls", "-o", "json")).filter((h) => h.up).length < hosts; tries++) {
    if (tries === 120) throw new Error(`${hosts} hosts are not up after two minutes`);
    await sleep(1000);
  }
}

const memoryMB = (pid, what) => Number(new RegExp(`${what}:\\s*(\\d+)`).exec(readFileSync(`/proc/${pid}/status`, "utf8"))[1]) * 1.024e-3;

/** Times each change of the volumes' table from its event until the browser has drawn the result. */
async function timeTable(page, link) {
  page.setDefaultTimeout(120_000);
  await page.goto(new URL("/volumes", link).href);
  await page.getByText(`of ${volumes.toLocaleString("en")}`).waitFor();
  log(`the table of volumes after ${Math.round(await page.evaluate(() => performance.now()))} ms`);
  const time = (change) =>
    page.evaluate(async ({ sort, filter }) => {
      const began = performance.now();
      if (sort) [...document.querySelectorAll("button.sort")].find((b) => b.textContent.trim() === sort).click();
      else Object.assign(document.querySelector(".filter input"), { value: filter }).dispatchEvent(new Event("input"));
      await new Promise((drawn) => requestAnimationFrame(() => setTimeout(drawn)));
      return Math.round(performance.now() - began);
    }, change);
  const series = { sort: ["Name", "Size", "Health", "Name", "Name"], filter: ["v", "v-1", "v-12", "healthy 7", ""] };
  for (const [kind, values] of Object.entries(series)) {
    const times = [];
    for (const value of values) times.push(await time({ [kind]: value }));
    log(`${kind}: median ${times.toSorted((a, b) => a - b)[2]} ms, at most ${Math.max(...times)} ms`);
  }
}

async function timeFirstScreen(context, link) {
  const times = [];
  for (let n = 0; n < rounds; n++) {
    const page = await context.newPage();
    await sleep(1000); // the browser starts a process for the tab
    await page.addInitScript(() => new MutationObserver(() => document.querySelector(".numbers") && (window.shownAt ??= performance.now())).observe(document, { childList: true, subtree: true }));
    page.setDefaultTimeout(120_000);
    await page.goto(n ? new URL("/", link).href : link);
    await page.getByText(`of ${hosts}`).first().waitFor();
    times.push(Math.round(await page.evaluate(() => window.shownAt)));
    const [asked, answered] = await page.evaluate(() => performance.getEntriesByType("resource").filter((r) => r.name.includes("/overview")).flatMap((r) => [r.startTime, r.responseEnd].map(Math.round)));
    log(`first screen after ${times.at(-1)} ms: its data was asked for after ${asked}, and there after ${answered}`);
    await sleep(3000); // all else that the page asks for
    await page.close();
  }
  log(`first screen: median ${times.toSorted((a, b) => a - b)[rounds >> 1]} ms, at most ${Math.max(...times)} ms`);
}

await withCluster(["--store-size", "1G"], async (browser, link) => {
  await grow();
  log(`${hosts} hosts, ${volumes} volumes`);
  const node = pidOf("meta-1");
  writeFileSync(`/proc/${node}/clear_refs`, "5"); // its peak counts from here
  const before = memoryMB(node, "VmRSS");
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 } });
  await timeFirstScreen(context, link);
  const page = await context.newPage();
  await timeTable(page, link);
  await page.close();
  log(`the node's memory: ${before.toFixed(0)} MB before, at most ${(memoryMB(node, "VmHWM") - before).toFixed(0)} MB more`);
});
