// Values, and the result of a read.

import { ConflictError } from "./errors.js";

/** A key or value. Text is sent as UTF-8. */
export type Data = string | Uint8Array;

export interface Value {
  bytes: Uint8Array;
  contentType?: string;
  /** The bytes as UTF-8. Throws if they are not. */
  readonly text: string;
}

export type Merge = (siblings: Value[]) => Data;

/** A sibling as the HTTP API lists it. */
export interface SiblingJson {
  value_b64: string;
  content_type?: string | null;
}

export const toBytes = (data: Data) => (typeof data === "string" ? new TextEncoder().encode(data) : data);
export const toBase64 = (data: Data) => btoa(Array.from(toBytes(data), (byte) => String.fromCharCode(byte)).join(""));
export const fromBase64 = (text: string) => Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));

export function toValue(data: Data, contentType?: string | null): Value {
  const bytes = toBytes(data);
  return {
    bytes,
    contentType: contentType ?? undefined,
    get text() {
      return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    },
  };
}

export function toValues(siblings: SiblingJson[]): Value[] {
  return siblings.map((sibling) => toValue(fromBase64(sibling.value_b64), sibling.content_type));
}

/** A key as one read found it: missing, with one value, or with concurrent siblings. */
export class Entry {
  constructor(
    readonly siblings: Value[],
    /** Pass this to a write that replaces these values. */
    readonly context: string | undefined,
    readonly etag: string | undefined,
    /** If false, only fallback replicas responded, and the values may be outdated. */
    readonly reachedOwner: boolean,
  ) {}

  /** The only value, or undefined if the key is missing. Siblings throw `ConflictError`. */
  get value(): Value | undefined {
    return this.merged(undefined);
  }

  /** Like `value`, but resolves siblings with `merge`. */
  merged(merge: Merge | undefined): Value | undefined {
    if (this.siblings.length <= 1) return this.siblings[0];
    if (!merge) throw new ConflictError(`the key has ${this.siblings.length} concurrent values: pass a merge function`, "siblings");
    return toValue(merge(this.siblings), this.siblings[0].contentType);
  }
}
