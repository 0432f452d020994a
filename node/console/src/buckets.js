// The buckets with their settings and sizes, and the keys of one bucket in pages.

/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { BucketList, Bytes, ListedKey, Page, Settings, Usage, Whoami } from "./schema.js" */
import { Refused, call, failure } from "./api.js";
import { badge, card, facts, h, notice, redraw, submit, table } from "./dom.js";
import { asText, count, duration, fromBase64, fromUrl, link, percent, plural, printable, shortened, size, toUrl, utf8 } from "./format.js";

const PAGE_KEYS = 50;
/** Keys per request in a search for conflicts, which the page filters itself. */
const SCAN_KEYS = 1_000;
/** A prefix saves the cluster no reading, so a search stops after this long unless the user continues it. */
const SEARCH_MS = 5_000;

/** @type {Record<string, string>} */
const MODES = { siblings: "Siblings", lastWriteWins: "Last write wins", redis: "Redis" };

/** The page before each page that was visited: cursors only lead forward. @type {Map<string, string>} */
const previous = new Map();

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

/** The TTL in seconds that a bucket gives to a value without one. @param {Bytes} bucket */
export async function defaultTtl(bucket) {
  const { buckets, defaults } = /** @type {BucketList} */ (await call("data/buckets"));
  const declared = Object.entries(buckets).find(([name]) => toUrl(fromUrl(name)) === toUrl(bucket));
  return (declared?.[1] ?? defaults).ttl;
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
        !isComplete && notice("warn", "Some partitions could not be counted, so these numbers are too low."),
        card(
          plural(all.length, "bucket"),
          [h("span.wide", {}, "Sizes are of one replica, before compression"), h("button", { onclick: load }, "Refresh")],
          all.length > 0 ? table("Buckets", columns, all.map(bucketRow)) : h("p.empty", {}, "There is no bucket that you may read. A bucket appears with its first key."),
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
  lacksOwners = false;
  hasFallbacks = false;
  /** @type {unknown} */
  error;

  /** @param {Bytes} bucket @param {Filter} filter @param {string} cursor */
  constructor(bucket, { prefix, conflicts }, cursor) {
    this.conflicts = conflicts;
    this.path = `data/kv/${toUrl(bucket)}?timeout=4s${prefix.length > 0 ? `&prefix=${toUrl(prefix)}` : ""}`;
    /** @type {string | null} */
    this.next = cursor;
  }

  async search() {
    const [until, address] = [performance.now() + SEARCH_MS, location.hash];
    Object.assign(this, { isSearching: true, error: undefined });
    try {
      while (this.next !== null && this.keys.length < PAGE_KEYS && performance.now() < until && location.hash === address) {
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

/** @type {(bucket: Bytes, listed: ListedKey) => Child[]} */
function keyRow(bucket, { key, key_b64, siblings, bytes }) {
  const name = key === undefined ? fromBase64(key_b64 ?? "") : utf8(key);
  return [
    h("a.data.mono", { href: link("key", { bucket, key: name }) }, shortened(name)),
    siblings > 1 && badge("warn", `${siblings} siblings`),
    size(bytes),
  ];
}

/** @type {(bucket: Bytes, filter: Filter, cursor?: string) => string} */
const listLink = (bucket, { prefix, conflicts }, cursor = "") => link("bucket", { bucket, prefix, conflicts: utf8(conflicts ? "on" : ""), cursor: utf8(cursor) });

/** @type {(bucket: Bytes, filter: Filter) => HTMLElement} */
function searchForm(bucket, { prefix, conflicts }) {
  const onchange = (/** @type {{ target: HTMLInputElement }} */ event) => event.target.form?.requestSubmit();
  const onsubmit = submit((field, by) => {
    const text = utf8(field("prefix"));
    location.hash = by === "open" && text.length > 0 ? link("key", { bucket, key: text }) : listLink(bucket, { prefix: text, conflicts: field("conflicts") === "on" });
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

/** @type {(listing: Listing, pageAt: (cursor: string) => string, cursor: string) => HTMLElement} */
function pager(listing, pageAt, cursor) {
  const { keys, next, progress, isSearching } = listing;
  const back = previous.get(pageAt(cursor));
  const isFull = keys.length >= PAGE_KEYS;
  const state = next === null ? "end of the list" : `${percent(progress)} of the ring searched`;
  return h(
    "footer.spread",
    {},
    h("span.muted", { role: "status" }, `${isSearching ? "Searching… " : ""}${plural(keys.length, "key")}, ${state}`),
    h(
      "span.actions",
      {},
      cursor && h("a.button", { href: back ?? pageAt("") }, back ? "Previous" : "First page"),
      next !== null && !isFull && !isSearching && h("button", { onclick: () => listing.search() }, "Continue searching"),
      next && isFull && h("a.button", { href: pageAt(next), onclick: () => void previous.set(pageAt(next), pageAt(cursor)) }, "Next"),
    ),
  );
}

/** @type {(bucket: Bytes, filter: Filter, cursor: string) => View} */
export function bucket(bucket, filter, cursor) {
  const listing = new Listing(bucket, filter, cursor);
  /** @type {[string, Child][]} */
  let about = [];
  const describe = async () => {
    const { all, defaults, isComplete } = await readBuckets();
    const { settings, usage } = all.find(({ name }) => toUrl(name) === toUrl(bucket)) ?? { settings: defaults, usage: undefined };
    about = [
      ["Keys", `${isComplete ? "" : "at least "}${count(usage?.keys ?? 0)}`],
      ["With a TTL", count(usage?.expiring ?? 0)],
      ["Size", size(usage?.bytes ?? 0)],
      ["Mode", MODES[settings.mode] ?? settings.mode],
      ["Read / write", `${settings.r} / ${settings.w}`],
      ["Quorums", settings.sloppy ? "sloppy" : "strict"],
      ["Durability", settings.durability],
      ["Atomic", settings.atomic ?? "off"],
      ["Default TTL", ttl(settings)],
    ];
    redraw();
  };
  const load = async () => {
    try {
      if (/^\.\.?$/.test(toUrl(bucket))) throw new Refused({ detail: "a browser cannot put this bucket's name in a URL", hint: "use `kvasir ls`" });
      const me = /** @type {Whoami} */ (await call(`whoami?bucket=${toUrl(bucket)}`));
      if (!me.mayRead) throw new Refused({ detail: `${me.user} may not read this bucket`, hint: "sign in with another token" });
      await Promise.all([describe(), listing.search()]);
    } catch (error) {
      Object.assign(listing, { error, isSearching: false, next: null });
      redraw();
    }
  };
  const pageAt = (/** @type {string} */ at) => listLink(bucket, filter, at);
  const unmatched = filter.conflicts ? "No conflicts were found." : filter.prefix.length > 0 ? "No key has this prefix." : "This bucket is empty.";
  const empty = cursor ? "No further keys." : unmatched;
  const none = () => listing.next === null && !listing.error && h("p.empty", {}, listing.hasFallbacks ? "The replicas that responded hold no such keys." : empty);
  const draw = () => [
    h("div", {}, breadcrumbs(), h("h1.data", {}, printable(bucket))),
    h("div.optional", {}, about.length > 0 && h("section.card.body", {}, facts(about)), gaps(listing), listing.error !== undefined && failure("Cannot list the keys", listing.error)),
    card(
      "Keys",
      "In ring order, not sorted",
      searchForm(bucket, filter),
      h("div", {}, listing.keys.length > 0 ? table("Keys", ["Key.fill", "Conflict", "Size.num"], listing.keys.map((key) => keyRow(bucket, key))) : none()),
      pager(listing, pageAt, cursor),
    ),
  ];
  return { title: "Keys", tab: "buckets", load, draw };
}
