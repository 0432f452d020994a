// Text and bytes with their differences marked, and with a label in place of each part that is left out.

/** @import { Range } from "./diff.js" */
/** @import { Bytes } from "./schema.js" */
import { excerpt } from "./diff.js";
import { h } from "./dom.js";
import { INVISIBLE, escaped, hex, plural } from "./format.js";

/** More would make the page slow; the whole value can be downloaded. */
export const SHOWN = { characters: 32_768, bytes: 2_048 };
const CONTEXT = { characters: 160, bytes: 16 };
const ROW_BYTES = 8;
const UNSEEN = new RegExp(`(${INVISIBLE.source})`, "u");

/** @typedef {(Node | string)[]} Pieces */

const gap = () => h("span.gap", { role: "img", "aria-label": "Another sibling has more here", title: "Another sibling has more here" });

/** The style sheet draws a sign for each invisible character, so that copying the text still gives the value. @param {string} text */
function mark(text) {
  const sign = (/** @type {string} */ character) => h("span", { "data-sign": character === "\n" ? "↵" : escaped(character) }, character);
  return h("mark", {}, text.split(UNSEEN).map((piece, index) => (index % 2 ? sign(piece) : piece)));
}

/** @type {(length: number, ranges: Range[], parts: Range[], noun: string, draw: (part: Range) => Pieces) => HTMLElement} */
function block(length, ranges, parts, noun, draw) {
  /** @type {(from: number, to: number) => Pieces} */
  const fold = (from, to) => {
    if (from >= to) return [];
    const differs = ranges.some(([start, end]) => end > from && (start < to || to === length));
    const label = `${plural(to - from, noun)} not shown`;
    return [h("span.fold", {}, differs ? h("mark", {}, `${label}, with more differences`) : label, to === length && ". Download the value to see all of it.")];
  };
  const pieces = parts.flatMap((part, index) => [...fold(parts[index - 1]?.[1] ?? 0, part[0]), ...draw(part)]);
  return h("pre.data", { tabindex: 0 }, pieces, fold(parts[parts.length - 1][1], length));
}

/** @type {(text: string, ranges: Range[]) => HTMLElement} */
export function markedText(text, ranges) {
  return block(text.length, ranges, excerpt(text.length, ranges, SHOWN.characters, CONTEXT.characters), "character", ([from, to]) => {
    let at = from;
    const pieces = ranges.filter(([start, end]) => start <= to && end >= from).flatMap(([start, end]) => {
      const before = text.slice(at, Math.max(at, start));
      at = Math.min(end, to);
      return [before, start === end ? gap() : mark(text.slice(Math.max(start, from), at))];
    });
    return [...pieces, text.slice(at, to)];
  });
}

/** A hex dump. @type {(bytes: Bytes, ranges: Range[]) => HTMLElement} */
export function markedBytes(bytes, ranges) {
  /** @type {(at: number, end: number) => Pieces} */
  const row = (at, end) => {
    const here = ranges.filter(([from, to]) => from <= end && to >= at);
    const gapAt = (/** @type {number} */ offset) => (here.some(([from, to]) => from === offset && to === offset) ? [gap()] : []);
    const line = [...bytes.subarray(at, end)];
    const digits = line.flatMap((byte, index) => {
      const differs = here.some(([from, to]) => from <= at + index && at + index < to);
      return [" ", ...gapAt(at + index), differs ? mark(hex(byte)) : hex(byte)];
    });
    const ascii = line.map((byte) => (byte < 32 || byte > 126 ? "." : String.fromCharCode(byte))).join("");
    return [`${at.toString(16).padStart(4, "0")} `, ...digits, ...(end === bytes.length ? gapAt(end) : []), `${"   ".repeat(ROW_BYTES - line.length)}  ${ascii}\n`];
  };
  return block(bytes.length, ranges, excerpt(bytes.length, ranges, SHOWN.bytes, CONTEXT.bytes), "byte", ([from, to]) => {
    const starts = Array.from({ length: Math.ceil((to - from) / ROW_BYTES) }, (_, number) => from + number * ROW_BYTES);
    return starts.flatMap((at) => row(at, Math.min(to, at + ROW_BYTES)));
  });
}

/** Scrolls each value on the page to its first difference. */
export function revealMarks() {
  for (const value of document.querySelectorAll("pre")) {
    const first = value.querySelector("mark, .gap");
    if (first) value.scrollTop += first.getBoundingClientRect().top - value.getBoundingClientRect().top - value.clientHeight / 2;
  }
}
