// Values, and the result of a read.

import { toBytes } from "./arguments.js";
import { fromBase64 } from "./base64.js";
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
  expires?: string | null;
}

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

export function listedEntry(siblings: SiblingJson[], context?: string, etag?: string, reachedOwner = true): Entry {
  const values = siblings.map((sibling) => toValue(fromBase64(sibling.value_b64), sibling.content_type));
  const last = Math.max(...siblings.map(({ expires }) => (expires ? Date.parse(expires) : Infinity)));
  return new Entry(values, context, etag, reachedOwner, Number.isFinite(last) ? new Date(last) : undefined);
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
    /** When the last of the values expires, if all do. */
    readonly expires?: Date,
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
