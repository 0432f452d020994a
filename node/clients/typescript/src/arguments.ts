// Checks of the application's arguments. They are used as given or refused, never converted.

const TYPES: Record<string, string[]> = {
  string: ["context", "contentType", "ifMatch", "name", "durability", "bucket"],
  boolean: ["ifAbsent", "keepTtl"],
  number: ["ttlMs", "timeoutMs", "attemptTimeoutMs"],
  function: ["merge", "fetch"],
  object: ["signal"],
};

/** Unlike `instanceof`, this also knows the objects of other realms, such as a test runner's. */
const kind = (value: unknown) => Object.prototype.toString.call(value).slice(8, -1);

export function toBytes(data: unknown, name = "a value"): Uint8Array {
  if (kind(data) === "Uint8Array") return data as Uint8Array;
  if (typeof data !== "string") throw new TypeError(`${name} must be a string or a Uint8Array, not ${kind(data)}`);
  if (/\p{Surrogate}/u.test(data)) throw new TypeError(`${name} has half of a surrogate pair, which UTF-8 cannot encode`);
  return new TextEncoder().encode(data);
}

/** A misspelt option could turn a conditional write into a blind one. Null means that an option is not set. */
export function check(options: object, known: string[]): void {
  if (kind(options) !== "Object") throw new TypeError(`expected an object with any of ${known.join(", ")}, not ${kind(options)}`);
  if ("ifMatch" in options && !options.ifMatch) throw new TypeError("ifMatch is empty: use ifAbsent to write a key that is missing");
  for (const [name, value] of Object.entries(options)) {
    if (!known.includes(name)) throw new TypeError(`unknown option ${name}: expected one of ${known.join(", ")}`);
    if (!isSet(value)) continue;
    const type = Object.keys(TYPES).find((type) => TYPES[type].includes(name)) ?? typeof value;
    if (typeof value !== type || Number.isNaN(value)) throw new TypeError(`${name} must be of type ${type}, not ${Number.isNaN(value) ? value : kind(value)}`);
    if (name === "ttlMs" && !(value >= 1 && value < Infinity)) throw new RangeError(`ttlMs must be finite and at least 1, not ${value}`);
    if (name === "attemptTimeoutMs" && value < 1) throw new RangeError(`attemptTimeoutMs must be at least 1, not ${value}`);
  }
}

export function checkDelete(options: { context?: string }): void {
  if ("context" in options && !options.context) throw new TypeError("context is empty, so the read found nothing to delete: omit it to delete any value");
}

export const isSet = <T>(value: T): value is NonNullable<T> => value !== undefined && value !== null;
