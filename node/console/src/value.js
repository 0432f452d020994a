// Showing and editing a value as what it is: text, JSON, a Redis collection or binary.

/** @import { Bytes, Part, Sibling } from "./schema.js" */
import { h, redraw, table } from "./dom.js";
import { asText, count, fromBase64, hex, plural, printable, size, utf8 } from "./format.js";

const PARTS = "application/vnd.kvasir.parts+json";
/** More would make the page slow; the whole value can be downloaded. */
const SHOWN = { characters: 32_768, bytes: 2_048, parts: 200, partCharacters: 1_000 };
/** For each type of collection: its name, the noun for an element, and its columns. @type {Record<string, [string, string, string[]]>} */
const COLLECTIONS = {
  hash: ["Hash", "field", ["Field.mono.data", "Value.mono.data.fill"]],
  set: ["Set", "member", ["Member.mono.data"]],
  zset: ["Sorted set", "member", ["Member.mono.data", "Score.mono.data.fill"]],
  list: ["List", "item", ["Index.mono", "Item.mono.data.fill"]],
};
/** The two directions in which an ordered collection can be shown. @type {Record<string, string[] | undefined>} */
const ORDERS = { zset: ["Lowest first", "Highest first"], list: ["Head first", "Tail first"] };
/** The types that are shown from their end. Kept here, so that a refresh keeps the choice. @type {Record<string, boolean>} */
const reversed = { zset: false, list: false };
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;

/**
 * @typedef {object} Value
 * @property {Sibling} sibling
 * @property {Bytes} bytes
 * @property {string | null} text null if it is binary
 * @property {string} kind
 * @property {string} [shown] the text that `draw` shows, unless that is a table
 * @property {(others: Value[]) => HTMLElement} draw with marks on what some other sibling lacks
 * @property {() => HTMLElement | undefined} [controls] of how it is drawn
 * @property {string} [omitted] what `draw` leaves out
 */

/** Indents without parsing, which would round large numbers and drop repeated names. @param {string} json */
function indent(json) {
  let [depth, out] = [0, ""];
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of json.matchAll(JSON_TOKEN)) {
    const [opens, closes] = [token === "{" || token === "[", token === "}" || token === "]"];
    depth += Number(opens) - Number(closes);
    out += closes ? line() + token : opens || token === "," ? token + line() : token === ":" ? ": " : token;
    if (out.length > SHOWN.characters) break;
  }
  return out;
}

/** @param {Bytes} bytes */
function hexDump(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, SHOWN.bytes); at += 8) {
    const row = [...bytes.subarray(at, at + 8)];
    const ascii = row.map((byte) => (byte < 32 || byte > 126 ? "." : String.fromCharCode(byte))).join("");
    lines.push(`${at.toString(16).padStart(4, "0")}  ${row.map(hex).join(" ").padEnd(23)}  ${ascii}`);
  }
  return lines.join("\n");
}

/** Text with marks on the lines that some other text lacks; on the words, if all have one line. @param {string} shown @param {string[]} others */
function marked(shown, others) {
  const unit = [shown, ...others].some((text) => text.includes("\n")) ? /[^\n]*[^\n,]|[\n,]/g : /[\p{L}\p{N}]+|[^]/gu;
  const known = others.map((text) => new Set(text.match(unit)));
  const differs = (/** @type {string} */ piece) => /[^\s,]/.test(piece) && known.some((pieces) => !pieces.has(piece));
  return others.length === 0 ? shown : (shown.match(unit) ?? []).map((piece) => (differs(piece) ? h("mark", {}, piece) : piece));
}

/** @param {string} text */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** @param {string} type */
function orderButtons(type) {
  const buttons = ORDERS[type]?.map((label, index) => {
    const isReversed = index === 1;
    const onclick = () => {
      reversed[type] = isReversed;
      redraw();
    };
    return h("button", { "aria-pressed": String(reversed[type] === isReversed), onclick }, label);
  });
  return buttons && h("div.segments", {}, buttons);
}

/** @param {{ type: string, value: Part[] | Part[][] | Record<string, Part> }} collection */
function parts({ type, value }) {
  const all = (Array.isArray(value) ? value : Object.entries(value)).map((row, index) => (type === "list" ? [index, row] : [row]).flat());
  const cell = (/** @type {Part} */ part) => {
    if (typeof part === "number") return String(part);
    const text = printable(typeof part === "string" ? utf8(part) : fromBase64(part.base64));
    return text.length > SHOWN.partCharacters ? `${text.slice(0, SHOWN.partCharacters)}…` : text;
  };
  const [first, last] = [all.slice(0, SHOWN.parts), ORDERS[type] ? all.slice(-SHOWN.parts).reverse() : []].map((rows) => rows.map((row) => row.map(cell)));
  const [kind, noun, columns] = COLLECTIONS[type] ?? COLLECTIONS.set;
  const omitted = all.length > first.length ? `${count(all.length - first.length)} more ${noun}s` : undefined;
  // Another id replaces the table, which scrolls it back to the top.
  const draw = () => Object.assign(table(kind, columns, reversed[type] ? last : first), { id: reversed[type] ? "reversed" : "" });
  return { kind: `${kind} of ${plural(all.length, noun)}`, draw, controls: () => orderButtons(type), omitted };
}

/** @param {Sibling} sibling @returns {Value} */
export function readValue(sibling) {
  const bytes = fromBase64(sibling.value_b64);
  const decoded = asText(bytes);
  const text = decoded === null || /[^\P{Cc}\t\n\r]/u.test(decoded) ? null : decoded;
  /** @type {(shown: string) => Pick<Value, "shown" | "draw">} */
  const block = (shown) => ({ shown, draw: (others) => h("pre.data", { tabindex: 0 }, marked(shown, others.map((other) => other.shown ?? ""))) });
  if (sibling.content_type === PARTS && decoded !== null) return { sibling, bytes, text, ...parts(JSON.parse(decoded)) };
  if (text === null) {
    const omitted = bytes.length > SHOWN.bytes ? `${size(bytes.length - SHOWN.bytes)} more` : undefined;
    return { sibling, bytes, text, kind: "Binary", ...block(hexDump(bytes)), omitted };
  }
  const isJson = /^\s*[{[]/.test(text) && parse(text) !== undefined;
  const shown = isJson ? indent(text) : text;
  const omitted = shown.length > SHOWN.characters ? "The rest is" : undefined;
  return { sibling, bytes, text, kind: isJson ? "JSON" : text ? "Text" : "Empty", ...block(shown.slice(0, SHOWN.characters)), omitted };
}

/** A text area turns every line break into `\n`, so a value with `\r` is edited as bytes. @param {Value} value */
export const isEditedAsHex = ({ text }) => text === null || text.includes("\r");

/** JSON on one line is edited indented, and written on one line again. @param {Value} value */
const isEditedIndented = ({ kind, text, omitted }) => kind === "JSON" && !omitted && !text?.trim().includes("\n");

/** @param {Value} value */
export const toDraft = (value) => (isEditedAsHex(value) ? Array.from(value.bytes, hex).join(" ") : ((isEditedIndented(value) ? value.shown : value.text) ?? ""));

/** The edited value, or why it is invalid. @type {(value: Value, draft: string) => Bytes | string} */
export function fromDraft(value, draft) {
  if (!isEditedAsHex(value)) {
    const mustBeJson = /[/+]json\b/.test(value.sibling.content_type ?? "") && value.kind === "JSON";
    if (parse(draft) === undefined) return mustBeJson ? "This is not valid JSON, which the value's content type promises." : utf8(draft);
    return utf8(isEditedIndented(value) ? (draft.match(JSON_TOKEN) ?? []).join("") : draft);
  }
  const digits = draft.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return "Write each byte as two hexadecimal digits.";
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

/** @param {Value} value */
export function download({ bytes }) {
  // Never the stored content type: opened as HTML, the value would be a page of the console's origin.
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  h("a", { href, download: "value.bin" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 10_000);
}
