// A user at a browser, and the checks that apply to every page and every response.
import { strict as assert } from "node:assert";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import axe from "axe-core";
import { responseChecker } from "./openapi.mjs";

export const desktop = { width: 1360, height: 900 };
export const phone = { width: 390, height: 844 };

const wcag = { type: "tag", values: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"] };

/**
 * Runs steps in a window that is as high as the page. The fixed bars then stay at its edges. In a
 * smaller window, they would cover whatever happens to be scrolled under them.
 */
async function withWholePage(page, steps) {
  const size = page.viewportSize();
  const height = await page.evaluate(() => (document.querySelector("dialog") ? innerHeight : document.documentElement.scrollHeight));
  await page.setViewportSize({ ...size, height });
  await page.evaluate(() => scrollTo(0, 0)); // behind a dialog, or if the page has grown meanwhile
  await steps();
  await page.setViewportSize(size);
}

/** The users of one test. Screenshots go to the directory shots, if there is one. others are the URLs of further servers. */
export async function visitors(browser, link, shots, others = []) {
  if (shots) mkdirSync(shots, { recursive: true });
  const check = await responseChecker(link);
  const complaints = [];
  const refusals = []; // that a step asks for: the browser logs each as an error

  async function person(size) {
    const page = await (await browser.newContext({ viewport: size, ignoreHTTPSErrors: others.length > 0 })).newPage();
    page.setDefaultTimeout(60_000);
    page.on("console", (m) => m.type() === "error" && complaints.push(`${m.text()} ${m.location().url}`));
    page.on("pageerror", (e) => complaints.push(String(e.stack)));
    page.on("request", (r) => new URL(r.url()).host === new URL(link).host || ["data:", ...others].some((start) => r.url().startsWith(start)) || complaints.push(`loads ${r.url()}`));
    page.on("response", async (r) => complaints.push(...(await check(r))));
    const dialog = page.getByRole("dialog");
    const press = (name) => dialog.getByRole("button", { name, exact: true }).click();
    return {
      page,
      dialog,
      press,
      open: (path) => page.goto(new URL(path, link).href),
      button: (name) => page.getByRole("button", { name, exact: true }),
      field: (label) => dialog.getByLabel(label, { exact: true }),
      /** Fills the rows of a list with texts, or those of tags with names and values. */
      async fillRows(label, ...rows) {
        const part = (name) => dialog.getByLabel(`${label}: ${name}`, { exact: true });
        for (const [i, row] of rows.entries()) {
          if (i > 0) await part("add a row").click();
          for (const [column, text] of Object.entries(Array.isArray(row) ? { name: row[0], value: row[1] } : { entry: row })) await part(`${column} ${i + 1}`).fill(text);
        }
      },
      row: (table, name) => page.getByRole("table", { name: table, exact: true }).getByRole("row", { name }),
      title: (name) => page.getByRole("heading", { name, exact: true, level: 1 }).waitFor(),
      place: (name) => page.getByRole("navigation").getByRole("link", { name }).first().click(),
      follow: (name) => page.getByRole("main").getByRole("link", { name, exact: true }).first().click(),
      async submit(name) {
        await press(name);
        const refusal = dialog.getByRole("alert").first();
        await Promise.race([dialog.waitFor({ state: "detached" }), refusal.waitFor().then(async () => assert.fail(await refusal.textContent()), () => {})]);
      },
      async logIn(token) {
        await page.goto(new URL("/", link).href);
        await page.getByLabel("Token", { exact: true }).fill(token);
        await page.getByRole("button", { name: "Log in" }).click();
      },
      /** Checks that the page fits its window and meets WCAG AA. */
      async look(name, schemes = ["dark", "light"]) {
        if (!(await page.evaluate(() => !!window.axe))) await page.evaluate(axe.source);
        await withWholePage(page, async () => {
          for (const colorScheme of schemes) {
            await page.emulateMedia({ colorScheme });
            if (shots) await page.screenshot({ path: join(shots, `${name}-${colorScheme}.png`) });
            const { violations } = await page.evaluate((runOnly) => window.axe.run({ runOnly, preload: false, resultTypes: ["violations"] }), wcag);
            complaints.push(...violations.flatMap((v) => v.nodes.slice(0, 2).map((n) => `${name}, ${colorScheme}: ${v.id}: ${n.html.slice(0, 150)}: ${n.failureSummary}`)));
          }
        });
        if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) complaints.push(`${name} is wider than its window`);
      },
    };
  }

  /** Runs the steps, and fails if the browser or a check has complained meanwhile. */
  async function run(steps) {
    const unexpected = () => [...new Set(complaints)].filter((c) => !refusals.some((r) => r.test(c)));
    try {
      await steps();
    } catch (err) {
      for (const [i, c] of browser.contexts().entries()) if (shots) await c.pages()[0]?.screenshot({ path: join(shots, `failed-${i}.png`) });
      console.error(unexpected().join("\n"));
      throw err;
    }
    assert.deepEqual(unexpected(), []);
  }
  return { person, refusals, run };
}
