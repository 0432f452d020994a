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
/** The two directions in which a collection can be shown. @type {Record<string, string[] | undefined>} */
const ORDERS = { zset: ["Lowest first", "Highest first"], list: ["Head first", "Tail first"] };
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;

/**
 * @typedef {object} Value
 * @property {Sibling} sibling
 * @property {Bytes} bytes
 * @property {string | null} text null if it is binary
 * @property {string} kind
 * @property {string} [shown] the text that `draw` shows, unless that is a table
 * @property {(others: Value[]) => HTMLElement} draw with marks on what some other sibling lacks
 * @property {() => HTMLElement[]} [controls] of how it is drawn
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

/** Where the user is in a collection. Its view keeps this, so that a refresh stays there. @typedef {{ isReversed: boolean, page: number }} Paging */

/** @type {(type: string, paging: Paging, length: number) => HTMLElement[]} */
function pagingControls(type, paging, length) {
  const goTo = (/** @type {Partial<Paging>} */ place) => () => {
    Object.assign(paging, place);
    redraw();
  };
  const hasPages = length > SHOWN.parts;
  const orders = (ORDERS[type] ?? (hasPages ? ["Ascending", "Descending"] : [])).map((label, index) => {
    const isReversed = index === 1;
    return h("button", { "aria-pressed": String(paging.isReversed === isReversed), onclick: goTo({ isReversed, page: 0 }) }, label);
  });
  const { page } = paging;
  const end = Math.min(length, (page + 1) * SHOWN.parts);
  const pages = [
    h("button", { disabled: page === 0, onclick: goTo({ page: page - 1 }) }, "Previous"),
    h("span", { role: "status" }, `${count(page * SHOWN.parts + 1)}–${count(end)}`),
    h("button", { disabled: end === length, onclick: goTo({ page: page + 1 }) }, "Next"),
  ];
  return [...(orders.length > 0 ? [h("div.segments", {}, orders)] : []), ...(hasPages ? pages : [])];
}

/** @param {{ type: string, value: Part[] | Part[][] | Record<string, Part> }} collection @param {Paging} paging */
function parts({ type, value }, paging) {
  const all = Array.isArray(value) ? value : Object.entries(value);
  const cell = (/** @type {Part} */ part) => {
    if (typeof part === "number") return String(part);
    const text = printable(typeof part === "string" ? utf8(part) : fromBase64(part.base64));
    return text.length > SHOWN.partCharacters ? `${text.slice(0, SHOWN.partCharacters)}…` : text;
  };
  const [kind, noun, columns] = COLLECTIONS[type] ?? COLLECTIONS.set;
  // The collection may have shrunk since the last read.
  paging.page = Math.min(paging.page, Math.max(0, Math.ceil(all.length / SHOWN.parts) - 1));
  const draw = () => {
    const start = paging.page * SHOWN.parts;
    const rows = Array.from({ length: Math.min(SHOWN.parts, all.length - start) }, (_, row) => {
      const index = paging.isReversed ? all.length - 1 - start - row : start + row;
      return (type === "list" ? [index, all[index]] : [all[index]]).flat().map(cell);
    });
    // Another id replaces the table, which scrolls it back to the top.
    return Object.assign(table(kind, columns, rows), { id: `page-${paging.page}-${paging.isReversed}` });
  };
  return { kind: `${kind} of ${plural(all.length, noun)}`, draw, controls: () => pagingControls(type, paging, all.length) };
}

/** @param {Sibling} sibling @param {Paging} paging @returns {Value} */
export function readValue(sibling, paging) {
  const bytes = fromBase64(sibling.value_b64);
  const decoded = asText(bytes);
  const text = decoded === null || /[^\P{Cc}\t\n\r]/u.test(decoded) ? null : decoded;
  /** @type {(shown: string) => Pick<Value, "shown" | "draw">} */
  const block = (shown) => ({ shown, draw: (others) => h("pre.data", { tabindex: 0 }, marked(shown, others.map((other) => other.shown ?? ""))) });
  if (sibling.content_type === PARTS && decoded !== null) return { sibling, bytes, text, ...parts(JSON.parse(decoded), paging) };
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
