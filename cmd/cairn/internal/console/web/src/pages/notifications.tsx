// The mail recipients and webhooks that are told of problems.
import { Bell, Plus } from "lucide-preact";
import type { JSX } from "preact";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import { changed, choice, choicesOf, type Body } from "../fields";
import { Empty, Heading } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { NotifyTarget } from "../types";

const targets = "notification-targets";

function fieldsFor(kind: string, t?: NotifyTarget): Field[] {
  const kept = t && "Leave it empty to keep the current one.";
  const mail: Field[] = [
    { name: "smtp", label: "Mail server", half: true, hint: "Such as mail.example.com:587", value: t?.server },
    choice("tls", "Encryption", [["", t ? `Follow the port (now ${t.tls})` : "TLS on port 465, else STARTTLS"], ["starttls", "STARTTLS"], ["tls", "TLS"], ["none", "None"]], { half: true, optional: true, hint: "A password needs encryption" }),
    { name: "from", label: "Sender", value: t?.from },
    { name: "to", label: "Recipients", kind: "lines", hint: "One address on each line", value: t?.to?.join("\n") },
    { name: "user", label: "User", optional: true, value: t?.user },
    { name: "password", label: "Password", kind: "password", optional: true, hint: kept },
  ];
  const webhook: Field[] = [
    { name: "url", label: "URL", optional: !!t, hint: kept },
    { name: "token", label: "Bearer token", kind: "password", optional: true, hint: kept },
  ];
  return [
    ...(kind === "mail" ? mail : webhook),
    choice("severity", "Lowest severity", choicesOf(["notice", "warning", "critical"]), { value: t?.severity ?? "warning" }),
    { name: "ca", label: "Private certificate authority", kind: "lines", optional: true, hint: kept ?? "In PEM format" },
    { name: "paused", label: "Paused", kind: "check", value: t?.state === "paused" ? "yes" : "" },
  ];
}

function requestFor(fields: Field[], v: Values): Body {
  const body = changed(fields, v);
  return "to" in body ? { ...body, to: v.to.split("\n").filter((line) => line.trim()) } : body;
}

const columns: Column<NotifyTarget>[] = [
  { title: "Name", value: (t) => t.name },
  { title: "Sends to", value: (t) => t.to?.join(", ") ?? t.server },
  { title: "Lowest severity", style: "minor", value: (t) => t.severity },
  { title: "State", value: (t) => (t.error ? `${t.state}: ${t.error}` : t.state) },
  {
    title: "",
    cell: (t) => (
      <>
        <Action may="testNotifyTarget" button="Test" title={`Send a test message to ${t.name}`} path={() => to(targets, t.name, "test")} />
        <Action may="setNotifyTarget" button="Change" title={`Change ${t.name}`} fields={fieldsFor(t.kind, t)} path={() => to(targets, t.name)} body={(v) => requestFor(fieldsFor(t.kind, t), v)} />
        <Action may="removeNotifyTarget" button="Remove" danger title={`Remove ${t.name}`} method="DELETE" path={() => to(targets, t.name)} />
      </>
    ),
  },
];

function Add({ kind, title }: { kind: string; title: string }): JSX.Element {
  const fields = [{ name: "name", label: "Name" }, ...fieldsFor(kind)];
  return <Action may="addNotifyTarget" icon={Plus} button={title} title={title} fields={fields} path={() => to(targets)} body={(v) => ({ ...requestFor(fields, v), name: v.name })} />;
}

export function Notifications(): JSX.Element {
  return (
    <>
      <Heading title="Notifications" text="Each target gets a message when a problem appears, worsens or clears.">
        <Add kind="mail" title="Add mail recipients" />
        <Add kind="webhook" title="Add a webhook" />
      </Heading>
      <section>
        <DataTable
          label="Notification targets"
          known={useKnown<NotifyTarget[]>(to(targets))}
          columns={columns}
          id={(t) => t.name}
          empty={<Empty icon={Bell} title="No targets yet">Add one to hear of a failed disk without opening the console.</Empty>}
        />
      </section>
    </>
  );
}
