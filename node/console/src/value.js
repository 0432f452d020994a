// Showing and editing a value as what it is: text, JSON, a Redis collection or binary.

/** @import { Place } from "./collection.js" */
/** @import { Bytes, Sibling } from "./schema.js" */
import { collection } from "./collection.js";
import { differences, textDifferences, words } from "./diff.js";
import { asText, fromBase64, hex, utf8 } from "./format.js";
import { SHOWN, markedBytes, markedText } from "./marks.js";
import { stream } from "./stream.js";

const PARTS = "application/vnd.kvasir.parts+json";
/** Longer JSON is shown as it is stored. Indenting can multiply the length. */
const INDENTED_MAX = 2_000_000;
/** With how many of the following siblings each is compared. */
const COMPARED = 3;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s{}[\],:"]+/g;

/**
 * @typedef {object} Content
 * @property {Sibling} sibling
 * @property {Bytes} bytes
 * @property {string | null} text null if it is binary
 * @property {string} kind
 * @property {string} [indented] if it is JSON
 */
/** `controls` are those of how it is drawn, and `cards` follow its own. @typedef {Content & { draw: () => HTMLElement, controls?: () => HTMLElement, cards?: () => HTMLElement[] }} Value */

/** Indents without parsing, which would round large numbers and drop repeated names. @param {string} json */
function indent(json) {
  let [depth, out] = [0, ""];
  const line = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of json.matchAll(JSON_TOKEN)) {
    const [opens, closes] = [token === "{" || token === "[", token === "}" || token === "]"];
    depth += Number(opens) - Number(closes);
    out += closes ? line() + token : opens || token === "," ? token + line() : token === ":" ? ": " : token;
    if (out.length > INDENTED_MAX) return undefined;
  }
  return out;
}

/** @param {string} json */
const compact = (json) => (json.match(JSON_TOKEN) ?? []).join("");

/** @param {string} text */
function parses(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Whether it is a JSON object or array. @param {string} text */
const isJson = (text) => /^\s*[{[]/.test(text) && parses(text);

/** @param {Sibling} sibling @returns {Content} */
function content(sibling) {
  const bytes = fromBase64(sibling.value_b64);
  const text = asText(bytes);
  if (text === null || /[^\P{Cc}\t\n\r]/u.test(text)) return { sibling, bytes, text: null, kind: "Binary" };
  return isJson(text) ? { sibling, bytes, text, kind: "JSON", indented: indent(text) } : { sibling, bytes, text, kind: text ? "Text" : "Empty" };
}

/** A key's values, each drawn with marks where it differs from the others. @type {(siblings: Sibling[], place: Place) => Value[]} */
export function readValues(siblings, place) {
  if (siblings.length === 1 && siblings[0].content_type === PARTS) {
    const bytes = fromBase64(siblings[0].value_b64);
    const encoded = JSON.parse(asText(bytes) ?? "");
    return [{ sibling: siblings[0], bytes, text: null, ...(encoded.type === "stream" ? stream(encoded.value, place) : collection(encoded, place)) }];
  }
  const all = siblings.map(content);
  // Indenting must not hide a difference, as it would one in white space.
  const isIndented = all.every(({ indented }) => indented) && new Set(all.map(({ indented }) => indented)).size === new Set(all.map(({ text }) => text)).size;
  const hasText = all.some(({ text }) => text !== null);
  const shown = all.map(({ indented, text, bytes }) => (isIndented ? indented : text) ?? (hasText ? new TextDecoder().decode(bytes) : ""));
  const units = shown.map((text) => (all.length > 1 ? words(text) : []));
  return all.map((value, index) => {
    const others = Array.from({ length: Math.min(COMPARED, all.length - 1) }, (_, next) => (index + 1 + next) % all.length);
    const ranges = value.text === null ? differences(value.bytes, others.map((other) => all[other].bytes)) : textDifferences(units[index], others.map((other) => units[other]));
    return { ...value, draw: () => (value.text === null ? markedBytes(value.bytes, ranges) : markedText(shown[index], ranges)) };
  });
}

/** A text area turns every line break into `\n`, so a value with `\r` is edited as bytes. @param {Value} value */
export const isEditedAsHex = ({ text }) => text === null || text.includes("\r");

/** JSON is edited indented only if removing the indentation gives its bytes again. @param {Value} value */
export const isEditedIndented = ({ text, indented }) => indented !== undefined && indented.length <= SHOWN.characters && compact(indented) === text && !text.includes("\r");

/** @param {Value} value */
export const toDraft = (value) => (isEditedAsHex(value) ? Array.from(value.bytes, hex).join(" ") : ((isEditedIndented(value) ? value.indented : value.text) ?? ""));

/** The edited value, or why it is invalid. @type {(value: Value, draft: string, isCompact: boolean) => Bytes | string} */
export function fromDraft(value, draft, isCompact) {
  if (!isEditedAsHex(value)) {
    const mustBeJson = /[/+]json\b/.test(value.sibling.content_type ?? "") && value.kind === "JSON";
    if (mustBeJson && !parses(draft)) return "This is not valid JSON, which the value's content type promises.";
    return utf8(isCompact && isJson(draft) ? compact(draft) : draft);
  }
  const digits = draft.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return "Write each byte as two hexadecimal digits.";
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}
