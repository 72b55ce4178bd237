// An independent OpenID Connect provider, and a reverse proxy. Both use TLS with a private certificate.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:https";
import { join } from "node:path";
import { pipeline } from "node:stream";
import Provider from "oidc-provider";
import { base } from "./rig.mjs";

const address = process.env.PROVIDER_ADDRESS ?? "127.0.0.1";
export const certificate = join(base, "certificate.pem");
const key = join(base, "key.pem");
const selfSigned = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=test -addext subjectAltName=IP:${address},DNS:localhost`;
execFileSync("openssl", [...selfSigned.split(" "), "-keyout", key, "-out", certificate], { stdio: "pipe" });

async function listen(host) {
  const server = createServer({ key: readFileSync(key), cert: readFileSync(certificate) }).listen(0, address).unref();
  await once(server, "listening");
  return { server, origin: `https://${host}:${server.address().port}` };
}

/** Publishes a node under a path. If the result's `strips` is set, it removes that path and replaces the Host header. */
export async function startProxy(node, path) {
  const { server, origin } = await listen("localhost"); // for cookies, another site than the provider
  const proxy = { url: origin + path, strips: false };
  server.on("request", (req, res) => {
    if (!`${req.url}/`.startsWith(`${path}/`)) return void res.writeHead(404).end();
    const changes = proxy.strips ? { path: req.url.slice(path.length), headers: { ...req.headers, host: new URL(node).host } } : {};
    const out = request(node, { method: req.method, path: req.url, headers: req.headers, agent: false, ...changes }, (answer) => {
      if (res.destroyed) return void answer.destroy(); // the browser has left the page
      res.writeHead(answer.statusCode, answer.headers).flushHeaders();
      pipeline(answer, res, () => {});
    });
    req.pipe(out).on("error", () => res.destroy());
  });
  return proxy;
}

/** The provider's login page, which asks only for a name. */
async function interact(provider, req, res) {
  const accountId = new URL(req.url, provider.issuer).searchParams.get("name");
  if (!accountId) return void res.setHeader("Content-Type", "text/html").end('<link rel="icon" href="data:,"><form><label>Account <input name="name"></label></form>');
  const { params } = await provider.interactionDetails(req, res);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  await provider.interactionFinished(req, res, { login: { accountId }, consent: { grantId: await grant.save() } });
}

/** Logs a person in to the console through that page. */
export async function signOn({ page, button }, url, account) {
  await page.goto(url);
  await button("Use single sign-on").click();
  await page.getByLabel("Account").fill(account);
  await page.keyboard.press("Enter");
}

/** Starts a provider with one client. groups lists the groups of each account. */
export async function startProvider(client, groups) {
  const { server, origin } = await listen(address);
  const provider = new Provider(origin, {
    clients: [client],
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    cookies: { keys: ["test"] },
    features: { devInteractions: { enabled: false } },
    pkce: { required: () => true },
    ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: groups[sub] }) }),
  });
  const serve = provider.callback();
  server.on("request", (req, res) => (req.url.startsWith("/interaction/") ? interact(provider, req, res) : serve(req, res)));
  return { issuer: origin, stop: () => server.close().closeAllConnections() };
}
