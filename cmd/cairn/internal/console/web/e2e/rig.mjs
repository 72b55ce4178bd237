// A cluster of processes and a real browser. CAIRN_BIN names the program, CHROMIUM the browser
// (default: Debian's).
import { strict as assert } from "node:assert";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { chromium } from "playwright-core";

const bin = process.env.CAIRN_BIN;
assert(bin, "CAIRN_BIN is not set: run `make test SUITE=console`");
export const base = mkdtempSync(join(tmpdir(), "cairn-"));
export const dir = join(base, "c");
export const cairn = (...args) => execFileSync(bin, [...args, "--dir", dir], { encoding: "utf8", maxBuffer: 1 << 28, stdio: "pipe" }).trim();
export const pidOf = (name) => Number(readFileSync(join(dir, "run", `${name}.pid`), "utf8"));
const began = Date.now();
export const log = (what) => console.log(`${((Date.now() - began) / 1000).toFixed(1).padStart(6)} s  ${what}`);

/** Kills a daemon, and keeps `cairn up` from restarting it. */
export function switchOff(name) {
  writeFileSync(join(dir, "run", `${name}.hold`), "");
  process.kill(pidOf(name), "SIGKILL");
}

const started = [];

/** Starts a program, by default cairn; it ends with the rig. */
export function start(args, stderr = "ignore", program = bin) {
  const p = spawn(program, args, { stdio: ["ignore", "ignore", stderr] });
  started.push({ p, gone: once(p, "exit") });
  return p;
}

/** Starts a host with a join token, on a loopback address of its own. */
export function joinHost(n, token, size = "8G", whenIdle = false) {
  const like = readFileSync(join(dir, "host-1", "config.toml"), "utf8").match(/^(cluster|meta) = .*$/gm);
  const [own, addr] = [join(base, `h${n}`), `127.1.${n >> 8}.${n & 255}`];
  const lines = [`name = "host-${n}"`, ...like, `dir = "${own}"`, `nbd = "${own}/nbd.sock"`, `data = "${addr}:17110"`, `control = "${addr}:17111"`, `join_token = "${token}"`];
  writeFileSync(`${own}.toml`, [...lines, "[[store]]", `path = "${own}/store"`, `size = "${size}"`, "thin = true"].join("\n"));
  const args = ["host", "run", "--config", `${own}.toml`];
  if (whenIdle) start(["--idle", "0", bin, ...args], "ignore", "chrt");
  else start(args);
}

export const launchBrowser = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args: ["--no-sandbox"] });

/** Runs main with a browser and the link that `cairn up` prints. */
export async function withCluster(flags, main) {
  let browser;
  try {
    const p = start(["up", "--dir", dir, "--processes", ...flags], "pipe");
    let said = "";
    const link = await new Promise((done, fail) => {
      p.stderr.on("data", (b) => {
        said += b;
        const m = /(http:\/\/\S+#login=\S+)\s/.exec(said);
        if (m) done(m[1]);
        else if (said.includes("Ctrl-C")) fail(new Error(`cairn up has printed no login: ${said}`));
      });
      p.once("exit", (code) => fail(new Error(`cairn up ended with ${code}: ${said}`)));
    });
    browser = await launchBrowser();
    await main(browser, link);
  } finally {
    await browser?.close();
    for (const some of [started.slice(1), started.slice(0, 1)]) {
      for (const { p } of some) p.kill("SIGTERM");
      await Promise.all(some.map((s) => s.gone));
    }
    rmSync(base, { recursive: true, force: true });
  }
}
