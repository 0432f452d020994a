// Numbers, times and bytes as text, and back.

/** @import { Bytes } from "./schema.js" */

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Characters that are invisible, look like a space, or reorder the text around them. */
export const INVISIBLE = /[\p{Cc}\p{Bidi_Control}\p{Default_Ignorable_Code_Point}\u2800]|[^\P{Z} ]/u;
/** Also the spaces that cannot be counted, and the backslash, without which a name could spell another's escape. */
const AMBIGUOUS = new RegExp(String.raw`${INVISIBLE.source}|^ | $|(?<= ) |\\`, "gu");
const NAME_CHARACTERS = 120;

/** @param {number} number */
export const count = (number) => WHOLE.format(number);

/** @param {number} number */
export const short = (number) => SHORT.format(number);

/** @type {(number: number, noun: string, nouns?: string) => string} */
export const plural = (number, noun, nouns = `${noun}s`) => `${count(number)} ${number === 1 ? noun : nouns}`;

/** @param {number} share 0 to 1 */
export const percent = (share) => `${(share * 100).toFixed(1)}%`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const scaled = bytes / 1024 ** power;
  return `${scaled.toFixed(power > 0 && scaled < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** The two largest units. @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const parts = [Math.floor(seconds / 86400), Math.floor(seconds / 3600) % 24, Math.floor(seconds / 60) % 60, seconds % 60];
  const first = parts.findIndex(Boolean);
  const named = parts.map((part, index) => part > 0 && `${part}\u00a0${["d", "h", "min", "s"][index]}`);
  return first < 0 ? "0\u00a0s" : named.slice(first, first + 2).filter(Boolean).join(" ");
}

/** @param {number} ms since 1970 */
export const moment = (ms, isExact = false) => `${new Date(ms).toISOString().slice(0, isExact ? 23 : 19).replace("T", " ")} UTC`;

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** The text, or null if the bytes are not UTF-8. @param {Bytes} bytes */
export function asText(bytes) {
  try {
    return UTF8.decode(bytes);
  } catch {
    return null;
  }
}

/** @param {number} byte */
export const hex = (byte) => byte.toString(16).padStart(2, "0");

/** @param {string} character */
export function escaped(character) {
  const code = character.codePointAt(0) ?? 0;
  if (character === "\\") return "\\\\";
  return code < 128 ? `\\x${hex(code)}` : code > 0xffff ? `\\u{${code.toString(16)}}` : `\\u${code.toString(16).padStart(4, "0")}`;
}

/** Bytes on one line, with escapes for whatever would be invisible. Different bytes never give the same text. @param {Bytes} bytes */
export function printable(bytes) {
  const text = asText(bytes);
  if (text === null) {
    const latin1 = Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");
    return latin1.replace(/[^ -~]|^ | $|(?<= ) |\\/g, (one) => (one === "\\" ? escaped(one) : `\\x${hex(one.charCodeAt(0))}`));
  }
  const shown = text.replace(AMBIGUOUS, escaped);
  // A letter with a separate accent looks like the composed one.
  return text === text.normalize() ? shown : shown.replace(/[^ -~]/gu, escaped);
}

/** A key for a list or heading. A long one loses its middle, since keys tend to differ at the end. @param {Bytes} bytes */
export function shortened(bytes) {
  const all = [...printable(bytes)];
  return (all.length > NAME_CHARACTERS ? [...all.slice(0, NAME_CHARACTERS - 41), "…", ...all.slice(-40)] : all).join("");
}

/** @param {string} text */
export function fromBase64(text) {
  const binary = atob(text);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/** @param {Bytes} bytes */
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/** Percent-encodes any bytes, which `encodeURIComponent` cannot. @param {Bytes} bytes */
export function toUrl(bytes) {
  const one = (/** @type {number} */ byte) => String.fromCharCode(byte).replace(/[^\w.~-]/, () => `%${hex(byte).toUpperCase()}`);
  return Array.from(bytes, one).join("");
}

/** @param {string} text */
export function fromUrl(text) {
  const pieces = text.split(/%([0-9a-f]{2})/i);
  return Uint8Array.from(pieces.flatMap((piece, index) => (index % 2 ? [parseInt(piece, 16)] : [...utf8(piece)])));
}

/** The address of a view. @type {(view: string, parameters: Record<string, Bytes>) => string} */
export function link(view, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value.length > 0);
  return `#/${view}?${given.map(([name, value]) => `${name}=${toUrl(value)}`).join("&")}`;
}
