// A Redis stream: its entries as a collection, its consumer groups, and their consumers.

/** @import { Place, Type } from "./collection.js" */
/** @import { Child } from "./dom.js" */
/** @import { Consumer, Group, Part, Stream } from "./schema.js" */
import { cell, paged } from "./collection.js";
import { card, h, table } from "./dom.js";
import { count, moment, plural } from "./format.js";

const ENTRY_FIELDS = 50;
const TABLE_ROWS = 200;
/** Clients may choose IDs. One outside these years is most likely not a time. */
const PLAUSIBLE = { from: Date.UTC(2000, 0), until: Date.UTC(2100, 0) };

/** @type {Type} */
const STREAM = {
  name: "Stream",
  noun: "entry",
  nouns: "entries",
  searched: Infinity,
  orders: ["Oldest first", "Newest first"],
  columns: ["ID.mono", "Time.mono.wide", "Fields.mono.data.fill"],
  cells: ([id, ...parts]) => [String(id), time(parseInt(String(id)), true), fields(parts)],
};

/** @param {number} ms */
const time = (ms, isExact = false) => (ms >= PLAUSIBLE.from && ms < PLAUSIBLE.until ? moment(ms, isExact) : "");

/** @param {Part[]} parts fields and values in turn */
function fields(parts) {
  const pairs = h("dl.pairs", {}, parts.slice(0, 2 * ENTRY_FIELDS).map((part, index) => h(index % 2 ? "dd" : "dt", {}, cell(part))));
  return [pairs, parts.length > 2 * ENTRY_FIELDS && h("p.cut", {}, `Only the first ${ENTRY_FIELDS} of ${count(parts.length / 2)} fields are shown. The download has all.`)];
}

/** An ID as one number, exactly: each half has 64 bits. @param {string} id */
function order(id) {
  const [ms, sequence] = id.split("-").map(BigInt);
  return (ms << 64n) + sequence;
}

/** The number of entries after the group's last delivered ID. @param {Group} group @param {Stream["entries"]} entries */
function lag(group, entries) {
  const delivered = order(group.last_id);
  let [low, high] = [0, entries.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (order(entries[middle][0]) > delivered) high = middle;
    else low = middle + 1;
  }
  return entries.length - low;
}

/** @param {Consumer} consumer */
const pendingOf = ({ pending }) => pending.length;

/** @template Row @param {string} title @param {string} noun @param {string[]} columns @param {Row[]} rows @param {(row: Row) => Child[]} cells */
function listing(title, noun, columns, rows, cells) {
  const total = plural(rows.length, noun);
  const shown = card(title, rows.length > TABLE_ROWS ? `The first ${TABLE_ROWS} of ${total}` : total, table(title, columns, rows.slice(0, TABLE_ROWS).map(cells)));
  shown.classList.add("groups");
  return shown;
}

/** @param {Group[]} groups @param {Stream["entries"]} entries */
function groupsCard(groups, entries) {
  const columns = ["Group.mono.data.fill", "Last delivered ID.mono", "Lag.num", "Consumers.num", "Pending.num"];
  return listing("Consumer groups", "group", columns, groups, (group) => {
    const { name, last_id, consumers } = group;
    const pending = consumers.reduce((sum, consumer) => sum + pendingOf(consumer), 0);
    return [cell(name), last_id, ...[lag(group, entries), consumers.length, pending].map(count)];
  });
}

/** @param {{ group: Group, consumer: Consumer }[]} members */
function consumersCard(members) {
  const columns = ["Consumer.mono.data.fill", "Group.mono.data", "Pending.num", "Oldest pending ID.mono", "Last seen.mono.wide", "Last delivery.mono.wide"];
  return listing("Consumers", "consumer", columns, members, ({ group, consumer }) => {
    const { name, pending, seen_ms, active_ms } = consumer;
    return [cell(name), cell(group.name), count(pendingOf(consumer)), pending[0]?.id, time(seen_ms), active_ms === null ? "Never" : time(active_ms)];
  });
}

/** @param {Stream} value @param {Place} place */
export function stream({ entries, groups }, place) {
  const members = groups.flatMap((group) => group.consumers.map((consumer) => ({ group, consumer })));
  // Those with the most pending entries come first, so that a long table loses the others.
  members.sort((a, b) => pendingOf(b.consumer) - pendingOf(a.consumer));
  const cards = () => [...(groups.length > 0 ? [groupsCard(groups, entries)] : []), ...(members.length > 0 ? [consumersCard(members)] : [])];
  return { ...paged(STREAM, entries.map((entry) => entry.flat()), place), cards };
}
