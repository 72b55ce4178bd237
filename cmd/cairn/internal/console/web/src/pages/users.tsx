// Users, their credentials and API tokens.
import { KeyRound, Plus, Users as UsersIcon } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { useContext } from "preact/hooks";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { choice, choicesOf, type Body, type Choice } from "../fields";
import { count } from "../format";
import { Ago, Empty, Heading, timeOf, useMay } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { Tenant, Token, User } from "../types";
import { Command, Section } from "../ui";
import { Who } from "../who";

const roles: Choice[] = [
  ["viewer", "viewer: reads everything except the data"],
  ["operator", "operator: manages volumes, VMs and backups"],
  ["admin", "admin: also manages machines and users"],
  ["metrics", "metrics: only scrapes metrics"],
  ["attach", "attach: only attaches volumes as devices"],
];

function fieldsFor(tenants: string[]): Field[] {
  return [
    { name: "name", label: "Name" },
    choice("tenant", "Tenant", [["", "None: a user of the whole cluster"], ...choicesOf(tenants)], { when: () => tenants.length > 0 }),
    choice("role", "Role", roles, { when: (v) => !v.tenant }),
    { name: "days", label: "Valid for (days)", kind: "number", value: "90", invalid: (days) => (Number(days) >= 1 ? "" : "A credential is valid for at least a day.") },
  ];
}

const requestFor = (v: Values): Body => ({ name: v.name, keyValidSeconds: Number(v.days) * 86_400, ...(v.tenant ? { tenant: v.tenant } : { role: v.role }) });

const loginToken = (out: unknown): ComponentChildren => [
  "Give this token to the user. It works once, within a day: on the console's login page, or with cairn login. It is not shown again.",
  <Command key="token" text={(out as Token).token} />,
];

const apiToken = (out: unknown): ComponentChildren => ["Programs send this token as a bearer token, and the console accepts it as a login. It is not shown again.", <Command key="token" text={(out as Token).token} />];

/** A user, with all their credentials. */
interface Person {
  name: string;
  credentials: User[];
}

function people(credentials: User[]): Person[] {
  const byName = new Map<string, User[]>();
  for (const c of credentials) byName.set(c.name, [...(byName.get(c.name) ?? []), c]);
  return [...byName].map(([name, own]) => ({ name, credentials: own }));
}

const roleOf = (p: Person): string => (p.credentials.find((c) => c.kind !== "narrowed") ?? p.credentials[0]).role;
const lastUse = (p: Person): string => p.credentials.map((c) => c.lastUsed).sort().pop() ?? "";

function Buttons({ p }: { p: Person }): JSX.Element {
  const own = useContext(Who)?.name === p.name;
  return (
    <>
      {roleOf(p) !== "tenant" && p.credentials[0].kind !== "sso" && (
        <Action may="setRole" button="Change role" title={`Change the role of ${p.name}`} text="It applies to all the user's credentials at once." fields={[choice("role", "Role", roles, { value: roleOf(p) })]} path={() => to("users", p.name)} body={(v) => ({ role: v.role })} />
      )}
      <Action may="removeUser" button="Remove" danger title={`Remove ${p.name}`} text={own ? "This is you: you will be logged out." : "All the user's credentials and tokens are revoked."} confirm={p.name} method="DELETE" path={() => to("users", p.name)} />
    </>
  );
}

const personColumns: Column<Person>[] = [
  { title: "Name", value: (p) => p.name },
  { title: "Role", value: roleOf },
  { title: "Credentials", style: "number minor", value: (p) => p.credentials.length },
  { title: "Last seen", style: "minor", value: (p) => timeOf(lastUse(p)), cell: (p) => <Ago time={lastUse(p)} never="not recorded" /> },
  { title: "", cell: (p) => <Buttons p={p} /> },
];

const kinds: Record<string, string> = { login: "login", token: "API token", narrowed: "API token, narrowed", local: "local user", sso: "single sign-on", pending: "unused login token" };

const credentialColumns: Column<User>[] = [
  { title: "User", value: (c) => c.name },
  { title: "Kind", value: (c) => kinds[c.kind] ?? "" },
  { title: "Role", style: "minor", value: (c) => c.role },
  { title: "ID", style: "minor", value: (c) => c.id, cell: (c) => <code>{c.id}</code> },
  { title: "Last used", style: "minor", value: (c) => timeOf(c.lastUsed), cell: (c) => <Ago time={c.lastUsed} never="not recorded" /> },
  { title: "Expires", style: "minor", value: (c) => timeOf(c.until) || Number.MAX_SAFE_INTEGER, cell: (c) => <Ago time={c.until} /> },
  { title: "", cell: (c) => <Revoke rows={[c]} /> },
];

function Revoke({ rows }: { rows: User[] }): JSX.Element {
  const me = useContext(Who);
  const others = !me?.may.removeUser && rows.some((c) => c.name !== me?.name);
  return (
    <Action
      may="revokeCredential"
      button="Revoke"
      danger
      title={`Revoke ${count(rows.length, "credential")}`}
      text="This cannot be undone. Tokens that were created with a credential are revoked with it."
      disabled={others ? "Only administrators can revoke the credentials of others" : undefined}
      each={() => rows.map((c) => ({ label: c.id, method: "DELETE", path: to("credentials", c.id) }))}
    />
  );
}

export function Users(): JSX.Element {
  const may = useMay();
  const k = useKnown<User[]>("/users");
  const pending = useKnown<User[]>(may("loginTokens") ? "/login-tokens" : null).data ?? [];
  const tenants = useKnown<Tenant[]>(may("addUser") ? "/tenants" : null).data ?? [];
  const fields = fieldsFor(tenants.map((t) => t.name).filter(Boolean));
  const all = k.data && [...k.data, ...pending];
  const none = <Empty icon={UsersIcon} title="No users yet">Add a user, and send them the token with which they log in.</Empty>;
  return (
    <>
      <Heading title="Users" text="A user has one role, and any number of logins and API tokens.">
        <Action may="createAPIToken" icon={KeyRound} button="Create an API token" title="Create an API token" text="For an existing user, the role must be that user's or a weaker one." fields={fields} path={() => "/api-tokens"} body={requestFor} result={apiToken} />
        <Action may="addUser" primary icon={Plus} button="Add a user" title="Add a user" fields={fields} path={() => "/users"} body={requestFor} result={loginToken} />
      </Heading>
      <section>
        <DataTable label="Users" known={{ ...k, data: all && people(all) }} columns={personColumns} id={(p) => p.name} empty={none} />
      </section>
      <Section title="Credentials and tokens">
        <DataTable label="Credentials" known={{ ...k, data: all }} columns={credentialColumns} id={(c) => c.id} bulk={(rows) => <Revoke rows={rows} />} empty={<p class="quiet">None.</p>} />
      </Section>
    </>
  );
}
