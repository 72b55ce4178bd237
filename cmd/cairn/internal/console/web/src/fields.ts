// Fields that several dialogs have, and the conversion of their values for requests.
import { sizeOf, type Field, type Values } from "./action";

export type Choice = [string, string];
export type Body = Record<string, unknown>;

export const choicesOf = (names: string[]): Choice[] => names.map((n) => [n, n]);

/** A choice that begins with its first entry. */
export const choice = (name: string, label: string, choices: Choice[], more: Partial<Field> = {}): Field => ({ name, label, kind: "choice", choices, value: choices[0]?.[0] ?? "", ...more });

/** A number in which 0 and nothing both mean no limit. */
export const limit = (name: string, label: string, now = 0): Field => ({ name, label, kind: "number", optional: true, half: true, value: now ? String(now) : "" });

/** Overrides the refusal to back up encrypted data to an unencrypted repository. */
export const decryptField: Field = { name: "unencrypted", label: "Allow an unencrypted copy", kind: "check", hint: "Otherwise encrypted volumes are backed up only to an encrypted repository." };
export const decryption = (v: Values): Body => (v.unencrypted ? { unencrypted: true } : {});

/** Writes a size as a field of the kind size holds it. */
export function sizeText(bytes: number): string {
  const unit = bytes % 2 ** 40 === 0 ? 40 : bytes % 2 ** 30 === 0 ? 30 : 20;
  return bytes ? `${bytes / 2 ** unit} ${{ 20: "MiB", 30: "GiB", 40: "TiB" }[unit]}` : " GiB";
}

export const sizeLimit = (name: string, label: string, now = 0): Field => ({ name, label, kind: "size", optional: true, half: true, value: sizeText(now) });

/** The values that the user has changed, each under its field's name and in the type of the API. */
export function changed(fields: Field[], v: Values): Body {
  const convert = (f: Field, text: string): unknown => (f.kind === "size" ? sizeOf(text) : f.kind === "number" ? Number(text) : f.kind === "check" ? !!text : text);
  return Object.fromEntries(fields.filter((f) => v[f.name] !== (f.value ?? "")).map((f) => [f.name, convert(f, v[f.name])]));
}
