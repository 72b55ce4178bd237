// The registered backup repositories.
import { Archive, Plus } from "lucide-preact";
import type { ComponentChildren, JSX } from "preact";
import { Action, type Field, type Values } from "../action";
import { useKnown } from "../api";
import type { Body } from "../fields";
import { count, period } from "../format";
import { listField, listOf } from "../lists";
import { Empty, Heading } from "../page";
import { to } from "../route";
import { DataTable, type Column } from "../table";
import type { AddedRepository, Repository, Verification } from "../types";
import { Command, Link, State } from "../ui";

const hostsField = (now: string[]): Field => listField("hosts", "Hosts that can reach it", now, { optional: false });
const onS3 = (v: Values): boolean => v.url.startsWith("s3://");

const connection: Field[] = [
  { name: "endpoint", label: "Endpoint", optional: true, half: true, when: onS3 },
  { name: "region", label: "Region", optional: true, half: true, when: onS3 },
  { name: "accessKey", label: "Access key", optional: true, half: true, when: onS3 },
  { name: "secretKey", label: "Secret key", kind: "password", optional: true, half: true, when: onS3 },
];

const connectionOf = (v: Values): Body => ({ endpoint: v.endpoint, region: v.region, accessKey: v.accessKey, secretKey: v.secretKey });

const fields: Field[] = [
  { name: "name", label: "Name" },
  { name: "url", label: "Location", hint: "A directory that is mounted on the hosts, or s3://BUCKET/PREFIX." },
  ...connection,
  { name: "lock", label: "Make backups undeletable for (days)", kind: "number", optional: true, hint: "The bucket needs S3 Object Lock.", when: onS3 },
  hostsField(["all"]),
  { name: "tenant", label: "Tenant", optional: true, hint: "Its users may then back up to the repository." },
  { name: "readOnly", label: "Read-only", kind: "check", hint: "For standbys and restores from another cluster's backups." },
  { name: "encrypted", label: "Encrypt the backups", kind: "check", value: "yes" },
  { name: "passphrase", label: "Passphrase", kind: "password", hint: "Keep it outside the cluster: you need it after a disaster.", when: (v) => !!v.encrypted },
];

const requestFor = (v: Values): Body => ({
  name: v.name,
  url: v.url,
  hosts: listOf(v.hosts),
  tenant: v.tenant,
  ...(v.readOnly && { readOnly: true }),
  ...(v.encrypted ? { passphrase: v.passphrase } : { unencrypted: true }),
  ...(onS3(v) && { ...connectionOf(v), lockSeconds: Number(v.lock) * 86_400 }),
});

function recoveryPhrase(out: unknown): ComponentChildren {
  const phrase = (out as AddedRepository).recoveryPhrase;
  return phrase && ["This recovery phrase opens the repository if the passphrase is lost. Store it outside the cluster: it is not shown again.", <Command key="phrase" text={phrase} />];
}

function Buttons({ r }: { r: Repository }): JSX.Element {
  const at = (...more: string[]): string => to("repositories", r.name, ...more);
  return (
    <>
      <Action may="verifyBackups" button="Verify" title={`Verify ${r.name}`} text="A host reads all backups and checks their checksums." path={() => at("verify")} result={(out) => `No damage was found in ${count((out as Verification).backups, "backup")}.`} />
      <Action may="sweepRepository" button="Sweep" title={`Sweep ${r.name}`} text="The space of deleted backups is freed." path={() => at("sweep")} disabled={r.readOnly ? "The repository is read-only" : undefined} />
      <Action
        may="setRepository"
        button="Edit"
        title={`Edit ${r.name}`}
        fields={[
          { name: "url", label: "Location", value: r.url, hint: "Change it after you have moved the repository's files." },
          ...connection.map((f) => ({ ...f, value: { endpoint: r.endpoint, region: r.region }[f.name], when: (v: Values) => v.url !== r.url && onS3(v) })),
          { name: "passphrase", label: "Passphrase or recovery phrase", kind: "password", when: (v) => v.url !== r.url && r.encrypted },
          hostsField(r.hosts),
          { name: "tenant", label: "Tenant", optional: true, value: r.tenant },
        ]}
        path={() => at()}
        body={(v) => ({ hosts: listOf(v.hosts), tenant: v.tenant, ...(v.url !== r.url && { url: v.url, passphrase: v.passphrase, ...(onS3(v) && connectionOf(v)) }) })}
      />
      <Action may="removeRepository" button="Remove" danger title={`Remove ${r.name}`} text="Only the registration is removed. The backups stay." fields={r.encrypted ? [{ name: "forget", label: "I have its recovery phrase or passphrase", kind: "check", hint: "The cluster's copy of the key is deleted." }] : []} confirm={r.name} method="DELETE" path={(v) => at() + (v.forget ? "?forgetKey=true" : "")} />
    </>
  );
}

const locationOf = (r: Repository): string => r.url + (r.readOnly ? " (read-only)" : "");

const Location = ({ r }: { r: Repository }): JSX.Element => (
  <>
    {locationOf(r)}
    {r.problem && (
      <p class="bad">
        <State is="unreachable" /> {r.problem}
      </p>
    )}
  </>
);

const columns: Column<Repository>[] = [
  { title: "Name", value: (r) => r.name, cell: (r) => <Link to={to("backups", r.name)}>{r.name}</Link> },
  { title: "Location", style: "wide", value: locationOf, cell: (r) => <Location r={r} /> },
  { title: "Hosts", style: "minor", value: (r) => (r.hosts.length > 3 ? count(r.hosts.length, "host") : r.hosts.join(", ")) },
  { title: "Encrypted", style: "minor", value: (r) => (r.encrypted ? "yes" : "no") },
  { title: "Locked for", style: "minor", value: (r) => (r.lockSeconds ? period(r.lockSeconds) : "") },
  { title: "Tenant", style: "minor", value: (r) => r.tenant ?? "" },
  { title: "", cell: (r) => <Buttons r={r} /> },
];

export function Repositories(): JSX.Element {
  return (
    <>
      <Heading title="Repositories" text="Backups are kept in directories or S3 buckets outside the cluster.">
        <Action may="addRepository" primary icon={Plus} button="Add a repository" title="Add a repository" text="An empty location becomes a new repository. An existing one keeps its backups." fields={fields} path={() => "/repositories"} body={requestFor} result={recoveryPhrase} once />
      </Heading>
      <section>
        <DataTable
          label="Repositories"
          known={useKnown<Repository[]>("/repositories")}
          columns={columns}
          id={(r) => r.name}
          empty={<Empty icon={Archive} title="No repositories yet">Snapshots do not survive the loss of the cluster. Add a repository to keep backups elsewhere.</Empty>}
        />
      </section>
    </>
  );
}
