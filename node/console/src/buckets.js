// The buckets with their settings and sizes, and the keys of one bucket in pages.

/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { BucketList, Bytes, ListedKey, Page, Settings, Usage, Whoami } from "./schema.js" */
import { Refused, call, failure } from "./api.js";
import { badge, card, facts, h, notice, redraw, submit, table } from "./dom.js";
import { asText, count, duration, fromBase64, fromUrl, link, percent, plural, printable, shortened, size, toUrl, utf8 } from "./format.js";
import { recall, remember } from "./memory.js";

const PAGE_KEYS = 50;
/** Keys per request in a search for conflicts, which the page filters itself. */
const SCAN_KEYS = 1_000;
/** A prefix saves the cluster no reading, so a search stops after this long unless the user continues it. */
const SEARCH_MS = 5_000;

/** @type {Record<string, string>} */
const MODES = { siblings: "Siblings", lastWriteWins: "Last write wins", redis: "Redis", serial: "Redis, serial" };

/** @typedef {{ prefix: Bytes, conflicts: boolean }} Filter */
/** @typedef {{ name: Bytes, settings: Settings, isDeclared: boolean, usage?: Usage["buckets"][string] }} Bucket */

async function readBuckets() {
  const [list, usage] = /** @type {[BucketList, Usage]} */ (await Promise.all([call("data/buckets"), call("data/usage")]));
  // Maps, because a bucket may be called `constructor`.
  const [declared, used] = [new Map(Object.entries(list.buckets)), new Map(Object.entries(usage.buckets))];
  /** @type {Bucket[]} */
  const all = [...new Set([...declared.keys(), ...used.keys()])].sort().map((name) => ({
    name: fromUrl(name),
    settings: declared.get(name) ?? list.defaults,
    isDeclared: declared.has(name),
    usage: used.get(name),
  }));
  return { all, defaults: list.defaults, isComplete: usage.complete };
}

/** @param {Bytes} bucket */
export async function settingsOf(bucket) {
  const { buckets, defaults } = /** @type {BucketList} */ (await call("data/buckets"));
  const declared = Object.entries(buckets).find(([name]) => toUrl(fromUrl(name)) === toUrl(bucket));
  return declared?.[1] ?? defaults;
}

/** @param {Settings} settings */
const ttl = (settings) => (settings.ttl ? duration(settings.ttl * 1000) : "None");

/** @param {Bucket} bucket @returns {Child[]} */
function bucketRow({ name, settings, isDeclared, usage }) {
  return [
    [h("a.name.data", { href: link("bucket", { bucket: name }) }, printable(name)), !isDeclared && h("span.since.muted.wide", {}, "default settings")],
    count(usage?.keys ?? 0),
    size(usage?.bytes ?? 0),
    MODES[settings.mode] ?? settings.mode,
    `${settings.r} / ${settings.w}`,
    settings.durability,
    ttl(settings),
  ];
}

/** @returns {View} */
export function buckets() {
  /** @type {() => Child} */
  let content = () => h("p.muted", {}, "Loading…");
  const load = async () => {
    try {
      const { all, isComplete } = await readBuckets();
      const columns = ["Bucket", "Keys.num", "Size.num", "Mode", "Read / write", "Durability", "Default TTL"];
      content = () => [
        !isComplete && notice("warn", "Some partitions could not be counted, so buckets may be missing and these numbers are too low."),
        card(
          plural(all.length, "bucket"),
          [h("span.wide", {}, "Sizes are of one replica, before compression"), h("button", { onclick: load }, "Refresh")],
          all.length > 0 ? table("Buckets", columns, all.map(bucketRow)) : isComplete && h("p.empty", {}, "There is no bucket that you may read. A bucket appears with its first key."),
        ),
      ];
    } catch (error) {
      content = () => [failure("Cannot list the buckets", error), h("p", {}, h("button", { onclick: load }, "Try again"))];
    }
    redraw();
  };
  return { title: "Buckets", tab: "buckets", load, draw: () => [h("h1", {}, "Buckets"), ...[content()].flat()] };
}

/** @param {Bytes} [bucket] */
export function breadcrumbs(bucket) {
  const inBucket = bucket && h("a.data", { href: link("bucket", { bucket }) }, printable(bucket));
  return h("nav.crumbs", { "aria-label": "Breadcrumbs" }, h("a", { href: "#/buckets" }, "Buckets"), inBucket);
}

/** Keys from a cursor on. The node's pages may be short or empty, so several can be needed for one of ours. */
class Listing {
  /** @type {ListedKey[]} */
  keys = [];
  progress = 0;
  isSearching = true;
  isStopped = false;
  mayRead = true;
  startedAt = Date.now();
  lacksOwners = false;
  hasFallbacks = false;
  /** @type {unknown} */
  error;

  /** @param {Bytes} bucket @param {Filter} filter @param {string} cursor */
  constructor(bucket, { prefix, conflicts }, cursor) {
    this.bucket = bucket;
    this.conflicts = conflicts;
    this.path = `data/kv/${toUrl(bucket)}?timeout=4s${prefix.length > 0 ? `&prefix=${toUrl(prefix)}` : ""}`;
    /** @type {string | null} */
    this.next = cursor;
  }

  async search() {
    const until = performance.now() + SEARCH_MS;
    Object.assign(this, { isSearching: true, error: undefined });
    try {
      if (/^\.\.?$/.test(toUrl(this.bucket))) throw new Refused({ detail: "a browser cannot put this bucket's name in a URL", hint: "use `kvasir ls`" });
      const me = /** @type {Whoami} */ (await call(`whoami?bucket=${toUrl(this.bucket)}`));
      this.mayRead = me.mayRead;
      if (!me.mayRead) throw new Refused({ detail: `${me.user} may not read this bucket`, hint: "sign in with another token" });
      while (this.next !== null && this.keys.length < PAGE_KEYS && performance.now() < until && !this.isStopped) {
        redraw();
        const cursor = this.next ? `&cursor=${encodeURIComponent(this.next)}` : "";
        const page = /** @type {Page} */ (await call(`${this.path}&limit=${this.conflicts ? SCAN_KEYS : PAGE_KEYS - this.keys.length}${cursor}`));
        const found = page.keys.filter((key) => !this.conflicts || key.siblings > 1);
        Object.assign(this, { keys: [...this.keys, ...found], next: page.next, progress: page.progress });
        this.lacksOwners ||= page.owners === 0;
        this.hasFallbacks ||= page.standins > 0;
        if (page.rest_ms && this.keys.length < PAGE_KEYS) await new Promise((resume) => setTimeout(resume, page.rest_ms));
      }
    } catch (error) {
      this.error = error;
    }
    this.isSearching = false;
    redraw();
  }
}

/** @param {Listing} listing */
function gaps({ lacksOwners, hasFallbacks }) {
  if (lacksOwners) return notice("bad", h("strong", {}, "This list is incomplete. "), "No owner of some partitions responded, so their keys are missing.");
  return hasFallbacks && notice("warn", "Fallback replicas responded for owners that are down, so keys may be missing or outdated.");
}

/** @type {(bucket: Bytes, keys: ListedKey[]) => HTMLElement} */
function keyTable(bucket, keys) {
  const names = keys.map(({ key, key_b64 }) => (key === undefined ? fromBase64(key_b64 ?? "") : utf8(key)));
  const short = names.map(shortened);
  const rows = keys.map(({ siblings, bytes }, index) => {
    // Long keys may differ only in what shortening leaves out.
    const isUnique = short.indexOf(short[index]) === short.lastIndexOf(short[index]);
    const name = h("a.data.mono", { href: link("key", { bucket, key: names[index] }) }, isUnique ? short[index] : printable(names[index]));
    return [name, siblings > 1 && badge("warn", `${siblings} siblings`), size(bytes)];
  });
  return table("Keys", ["Key.fill", "Conflict", "Size.num"], rows);
}

/** @type {(bucket: Bytes, filter: Filter, cursor?: string) => string} */
const listLink = (bucket, { prefix, conflicts }, cursor = "") => link("bucket", { bucket, prefix, conflicts: utf8(conflicts ? "on" : ""), cursor: utf8(cursor) });

/** @type {(bucket: Bytes, filter: Filter, reload: () => void) => HTMLElement} */
function searchForm(bucket, { prefix, conflicts }, reload) {
  const onchange = (/** @type {{ target: HTMLInputElement }} */ event) => event.target.form?.requestSubmit();
  const onsubmit = submit((field, by) => {
    const text = utf8(field("prefix"));
    const address = by === "open" && text.length > 0 ? link("key", { bucket, key: text }) : listLink(bucket, { prefix: text, conflicts: field("conflicts") === "on" });
    if (address === location.hash) reload();
    else location.hash = address;
  });
  return h(
    "form.search",
    { role: "search", onsubmit },
    h("label", { for: "prefix" }, "Prefix or key"),
    h("input.mono", { id: "prefix", name: "prefix", value: asText(prefix) ?? "", autocomplete: "off", spellcheck: "false" }),
    h("label.check", {}, h("input", { type: "checkbox", name: "conflicts", checked: conflicts, onchange }), "Only conflicts"),
    h("button.primary", {}, "Filter"),
    h("button", { id: "open" }, "Open key"),
  );
}

/** Only a listing that has heard from the owners of every partition has an end. @param {Listing} listing */
function progress({ keys, next, progress, isSearching, error, lacksOwners, hasFallbacks }) {
  const found = plural(keys.length, "key");
  if (error !== undefined) return keys.length > 0 ? `The listing failed after ${found}` : "The listing failed";
  if (next !== null) return `${isSearching ? "Searching… " : ""}${found}, ${percent(progress)} of the ring searched`;
  return lacksOwners || hasFallbacks ? `${found} found, but there may be more` : `${found}, end of the list`;
}

/** @type {(listing: Listing, pageAt: (cursor: string) => string, cursor: string) => HTMLElement} */
function pager(listing, pageAt, cursor) {
  const { keys, next, isSearching, error } = listing;
  // Cursors only lead forward, so the tab remembers the way back.
  const back = recall(`before ${pageAt(cursor)}`);
  const isFull = keys.length >= PAGE_KEYS;
  return h(
    "footer.spread",
    {},
    h("span.muted", { role: "status" }, progress(listing)),
    h(
      "span.actions",
      {},
      cursor && h("a.button", { href: pageAt(back ?? "") }, back === undefined ? "First page" : "Previous"),
      next !== null && !isFull && !isSearching && h("button", { onclick: () => listing.search() }, error === undefined ? "Continue searching" : "Try again"),
      next && isFull && h("a.button", { href: pageAt(next), onclick: () => void remember(`before ${pageAt(next)}`, cursor) }, "Next"),
    ),
  );
}

/** A bucket's size and settings. @param {Bytes} bucket @returns {Promise<() => Child>} */
async function describe(bucket) {
  try {
    const { all, defaults, isComplete } = await readBuckets();
    const { settings, usage } = all.find(({ name }) => toUrl(name) === toUrl(bucket)) ?? { settings: defaults, usage: undefined };
    const atLeast = isComplete ? "" : "at least ";
    /** @type {[string, Child][]} */
    const about = [
      ["Keys", atLeast + count(usage?.keys ?? 0)],
      ["With a TTL", atLeast + count(usage?.expiring ?? 0)],
      ["Size", atLeast + size(usage?.bytes ?? 0)],
      ["Mode", MODES[settings.mode] ?? settings.mode],
      ["Read / write", `${settings.r} / ${settings.w}`],
      ["Quorums", settings.sloppy ? "sloppy" : "strict"],
      ["Durability", settings.durability],
      ["Atomic", settings.atomic ?? "off"],
      ["Default TTL", ttl(settings)],
    ];
    return () => h("section.card.body", {}, facts(about));
  } catch (error) {
    return () => failure("Cannot count the keys", error);
  }
}

/** @type {(bucket: Bytes, filter: Filter, cursor: string) => View} */
export function bucket(bucket, filter, cursor) {
  let listing = new Listing(bucket, filter, cursor);
  /** @type {() => Child} */
  let about = () => null;
  const close = () => void (listing.isStopped = true);
  const load = async () => {
    close();
    listing = new Listing(bucket, filter, cursor);
    listing.search();
    redraw();
    about = await describe(bucket);
    redraw();
  };
  const pageAt = (/** @type {string} */ at) => listLink(bucket, filter, at);
  const unmatched = filter.conflicts ? "No conflicts were found." : filter.prefix.length > 0 ? "No key has this prefix." : "This bucket is empty.";
  const empty = cursor ? "No further keys." : unmatched;
  const none = () => listing.next === null && h("p.empty", {}, listing.lacksOwners || listing.hasFallbacks ? "The replicas that responded hold no such keys." : empty);
  const draw = () => [
    h("div", {}, breadcrumbs(), h("h1.data", {}, printable(bucket))),
    h("div.optional", {}, listing.mayRead && about(), gaps(listing), listing.error !== undefined && failure("Cannot list the keys", listing.error)),
    card(
      "Keys",
      [h("span", {}, `In ring order, as of ${duration(Date.now() - listing.startedAt)} ago`), h("button", { onclick: load }, "Refresh")],
      searchForm(bucket, filter, load),
      h("div", {}, listing.keys.length > 0 ? keyTable(bucket, listing.keys) : none()),
      pager(listing, pageAt, cursor),
    ),
  ];
  return { title: printable(bucket), tab: "buckets", load, close, draw };
}
