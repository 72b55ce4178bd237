// Lints the OpenAPI document, and validates the responses that the browser gets against it.
import Ajv from "@redocly/ajv/dist/2020.js";
import { createConfig, lintFromString } from "@redocly/openapi-core";

const prefix = "/api/v1";
const documentOf = async (link) => (await fetch(new URL(`${prefix}/openapi.json`, link))).text();

/** Returns the errors and warnings of Redocly's recommended rules. */
export async function lint(link) {
  const problems = await lintFromString({ source: await documentOf(link), absoluteRef: "openapi.json", config: await createConfig({ extends: ["recommended"] }) });
  return problems.map((p) => `${p.ruleId} at ${p.location[0].pointer}: ${p.message}`);
}

/** Returns a function that lists what is wrong with a response. */
export async function responseChecker(link) {
  const document = JSON.parse(await documentOf(link));
  const ajv = new Ajv({ strict: false, validateFormats: false }).addSchema(document, "api");
  const routes = Object.keys(document.paths).sort((a, b) => a.split("{").length - b.split("{").length);
  return async (response) => {
    const [url, method, status] = [new URL(response.url()), response.request().method().toLowerCase(), response.status()];
    if (response.headers()["content-type"] !== "application/json" || url.searchParams.has("only")) return [];
    const route = routes.find((r) => document.paths[r][method] && new RegExp(`${prefix}${r.replace(/{\w+}/g, "[^/]+")}$`).test(url.pathname));
    if (!route) return [`${method} ${url.pathname} is not in openapi.json`];
    const body = await response.json().catch(() => undefined); // the page may be gone
    const key = status >= 500 ? "default" : status >= 400 ? "4XX" : status;
    const validate = ajv.getSchema(`api#/paths/${encodeURIComponent(route.replaceAll("/", "~1"))}/${method}/responses/${key}/content/application~1json/schema`);
    return body === undefined || validate(body) ? [] : [`${method} ${route}: ${ajv.errorsText(validate.errors)}`];
  };
}
