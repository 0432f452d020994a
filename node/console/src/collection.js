// The elements of a Redis collection as a table, in pages and with a search.

/** @import { Child } from "./dom.js" */
/** @import { Part } from "./schema.js" */
import { download, h, submit, table } from "./dom.js";
import { count, fromBase64, plural, printable, size, utf8 } from "./format.js";

const PAGE_ROWS = 200;
const CELL_CHARACTERS = 1_000;

/**
 * @typedef {object} Type
 * @property {string} name
 * @property {string} noun
 * @property {string} [nouns] if the plural is irregular
 * @property {string} [position] what Redis calls an element's number, if it has one
 * @property {number} [searched] how many parts of a row a search reads, if more than one
 * @property {string[]} orders
 * @property {string[]} columns
 * @property {(row: Part[]) => Child[]} [cells] if a row is not one cell for each part
 */
/** @type {Record<string, Type>} */
const TYPES = {
  hash: { name: "Hash", noun: "field", searched: 2, orders: ["Ascending", "Descending"], columns: ["Field.mono.data.field", "Value.mono.data.fill"] },
  set: { name: "Set", noun: "member", orders: ["Ascending", "Descending"], columns: ["Member.mono.data"] },
  zset: { name: "Sorted set", noun: "member", position: "rank", orders: ["Lowest first", "Highest first"], columns: ["Rank.mono.num", "Member.mono.data.fill", "Score.mono.num"] },
  list: { name: "List", noun: "item", position: "index", orders: ["Head first", "Tail first"], columns: ["Index.mono.num", "Item.mono.data.fill"] },
};

/** Where the user is in a collection. `skip` counts the rows before the page. @typedef {{ isReversed: boolean, skip: number, find: string }} Paging */
/** The view keeps the paging, in its link too. @typedef {{ paging: Paging, goTo: (change: Partial<Paging>) => void }} Place */

/** @param {Part} part */
const bytesOf = (part) => (typeof part === "object" ? fromBase64(part.base64) : utf8(String(part)));

/** A hash's fields by their bytes, as the node has them. An object would put those that look like integers first. @param {Record<string, Part>} hash */
function fields(hash) {
  const all = Object.entries(hash).map((pair) => ({ pair, name: utf8(pair[0]) }));
  all.sort(({ name: a }, { name: b }) => {
    const at = a.findIndex((byte, index) => byte !== b[index]);
    return at < 0 ? a.length - b.length : a[at] - (b[at] ?? -1);
  });
  return all.map(({ pair }) => pair);
}

/** @param {Part} part */
export function cell(part) {
  const bytes = bytesOf(part);
  const text = printable(bytes);
  if (text.length <= CELL_CHARACTERS) return h("div", {}, text);
  const rest = h("p.cut", {}, `Only the beginning of ${size(bytes.length)} is shown. `, h("button", { onclick: () => download(bytes) }, "Download all of it"));
  return h("div", {}, `${text.slice(0, CELL_CHARACTERS)}…`, rest);
}

class Collection {
  /** The last search, which every redraw would repeat. @type {{ of: string, indexes: number[] } | undefined} */
  found;

  /** @param {Type} type @param {Part[][]} rows @param {Place} place */
  constructor(type, rows, place) {
    this.type = type;
    this.rows = rows;
    this.place = place;
  }

  /** The indexes of the rows that match, in the order shown. An exact match comes first. */
  matches() {
    const { isReversed, find } = this.place.paging;
    if (this.found?.of === `${isReversed} ${find}`) return this.found.indexes;
    const all = isReversed ? [...this.rows.keys()].reverse() : [...this.rows.keys()];
    const has = (/** @type {Part} */ part) => (typeof part === "string" && part.includes(find)) || printable(bytesOf(part)).includes(find);
    const isExact = (/** @type {number} */ index) => Number(this.rows[index][0] === find);
    const { searched = 1 } = this.type;
    const indexes = find ? all.filter((index) => this.rows[index].slice(0, searched).some(has)).sort((a, b) => isExact(b) - isExact(a)) : all;
    this.found = { of: `${isReversed} ${find}`, indexes };
    return indexes;
  }

  /** The matches on the page. The collection may have shrunk since its link was made. */
  page() {
    const all = this.matches();
    const { skip } = this.place.paging;
    const start = skip < all.length ? skip : Math.max(0, all.length - PAGE_ROWS);
    return { start, indexes: all.slice(start, start + PAGE_ROWS), total: all.length };
  }

  /** Converts between an index and the number of rows before it, which is also its rank. @param {number} number */
  turned(number) {
    return this.place.paging.isReversed ? this.rows.length - 1 - number : number;
  }

  /** A list's index counts from its head and a rank from the end that is shown first, both from 0. Rows count from 1. @param {number} index */
  numberOf(index) {
    return this.type === TYPES.list ? index : this.turned(index) + (this.type.position ? 0 : 1);
  }

  /** @param {number} number as of `numberOf` */
  jump(number) {
    this.place.goTo({ find: "", skip: this.type === TYPES.list ? this.turned(number) : number - (this.type.position ? 0 : 1) });
  }

  draw() {
    const { name, noun, position, columns, cells = (row) => row.map(cell) } = this.type;
    const { isReversed, find } = this.place.paging;
    const { start, indexes } = this.page();
    if (indexes.length === 0) return h("p.empty", {}, this.rows.length > 0 ? `No ${noun} contains this text.` : `The ${name.toLowerCase()} is empty.`);
    /** @type {(number: number) => Child} */
    const numbered = (number) => (find ? h("button", { "aria-label": `Go to ${position} ${number}`, onclick: () => this.jump(number) }, number) : String(number));
    const rows = indexes.map((index) => [...(position ? [numbered(this.numberOf(index))] : []), ...cells(this.rows[index])]);
    // Another id replaces the table, which scrolls it back to the top.
    return Object.assign(table(name, columns, rows), { id: `page-${start}-${isReversed}-${find}` });
  }

  controls() {
    const { noun, nouns = `${noun}s`, position, orders } = this.type;
    const { paging, goTo } = this.place;
    const { start, indexes, total } = this.page();
    const order = (/** @type {string} */ label, /** @type {number} */ index) =>
      h("button", { "aria-pressed": String(paging.isReversed === (index === 1)), onclick: () => goTo({ isReversed: index === 1, skip: 0 }) }, label);
    const oninput = (/** @type {{ target: HTMLInputElement }} */ event) => goTo({ find: event.target.value, skip: 0 });
    const [min, label] = [position ? 0 : 1, `Go to ${position ?? "row"}`];
    const target = h("input", { name: "number", type: "number", required: true, min, max: min + this.rows.length - 1, placeholder: label, "aria-label": label });
    const ends = paging.find ? [start + 1, start + indexes.length] : [indexes[0], indexes[indexes.length - 1]].map((index) => this.numberOf(index));
    const status = total === 0 ? "None found" : `${ends.map(count).join("–")} of ${count(total)}${paging.find ? " found" : ""}`;
    return h(
      "div.search.tools",
      {},
      h("input.mono", { id: "find", type: "search", ".value": paging.find, placeholder: `Search ${nouns}`, "aria-label": `Search ${nouns}`, autocomplete: "off", spellcheck: "false", oninput }),
      h("div.segments", {}, orders.map(order)),
      this.rows.length > PAGE_ROWS && h("form.actions", { onsubmit: submit((field) => this.jump(Number(field("number")))) }, target, h("button", {}, "Go")),
      h(
        "div.actions",
        {},
        this.rows.length > PAGE_ROWS && h("button", { disabled: start === 0, onclick: () => goTo({ skip: Math.max(0, start - PAGE_ROWS) }) }, "Previous"),
        h("span.muted", { role: "status" }, status),
        this.rows.length > PAGE_ROWS && h("button", { disabled: start + indexes.length === total, onclick: () => goTo({ skip: start + PAGE_ROWS }) }, "Next"),
      ),
    );
  }
}

/** @param {Type} type @param {Part[][]} rows @param {Place} place */
export function paged(type, rows, place) {
  const shown = new Collection(type, rows, place);
  const kind = `${type.name} of ${plural(rows.length, type.noun, type.nouns)}`;
  return { kind, draw: () => shown.draw(), controls: rows.length > 0 ? () => shown.controls() : undefined };
}

/** A hash, set, sorted set or list. @param {{ type: string, value: Part[] | Part[][] | Record<string, Part> }} encoded @param {Place} place */
export function collection({ type, value }, place) {
  const rows = Array.isArray(value) ? value.map((row) => [row].flat()) : fields(value);
  return paged(TYPES[type] ?? TYPES.set, rows, place);
}
