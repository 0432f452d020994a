// One key: its values side by side, and its replicas.

/** @import { Cluster } from "./cluster.js" */
/** @import { Paging, Place } from "./collection.js" */
/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { Bytes, Owners, Sibling, Whoami } from "./schema.js" */
/** @import { Value } from "./value.js" */
import { Refused, call, clusterNow, failure, lacksOwners, onKey } from "./api.js";
import { breadcrumbs, settingsOf } from "./buckets.js";
import { badge, card, download, facts, h, notice, redraw } from "./dom.js";
import { duration, link, moment, printable, shortened, size, toUrl, utf8 } from "./format.js";
import { revealMarks } from "./marks.js";
import { position, replicas } from "./replicas.js";
import { Resolution } from "./resolution.js";
import { readValues } from "./value.js";

/** @typedef {{ mayWrite: boolean, owners?: Owners, values?: Value[], context?: string | null, lacksOwners?: boolean, mode?: string, bucketTtl?: number | null, error?: unknown, at: number }} Reading */

/** @type {(bucket: Bytes, key: Bytes, place: Place) => Promise<Reading>} */
async function read(bucket, key, place) {
  /** @type {Reading} */
  const reading = { mayWrite: false, at: Date.now() };
  try {
    const me = /** @type {Whoami} */ (await call(`whoami?bucket=${toUrl(bucket)}`));
    reading.mayWrite = me.mayWrite;
    // The replicas first, because reading the key repairs them.
    if (me.mayRead || me.mayOperate) reading.owners = await call(`owners?bucket=${toUrl(bucket)}&key=${toUrl(key)}`);
    if (!me.mayRead) throw new Refused({ detail: `${me.user} may not read this bucket`, hint: "sign in with another token" });
    const result = await onKey(bucket, key, { op: "get" });
    const { mode, r, ttl } = await settingsOf(bucket);
    return { ...reading, values: readValues(result.siblings ?? [], place), context: result.context, lacksOwners: lacksOwners(result, r), mode, bucketTtl: ttl };
  } catch (error) {
    return { ...reading, error };
  }
}

/** @param {Sibling} sibling */
function ttl({ expires }) {
  if (!expires) return h("span", {}, "None");
  const left = Date.parse(expires) - clusterNow();
  return h("span", { title: `Expires ${moment(Date.parse(expires))}` }, left > 0 ? `${duration(left)} left` : "Expired");
}

/**
 * A timestamp is the time of the write only in a `siblings` bucket. Elsewhere it ranks writes: an atomic one is dated up to
 * 10 seconds back, and in a Redis database increments and removals have none.
 * @type {(modified: number, mode: string | undefined, isExact: boolean) => Child}
 */
function written(modified, mode, isExact) {
  if (mode === "siblings") return moment(modified, isExact);
  return mode === "lastWriteWins" ? [moment(modified), h("span.muted", {}, " or up to 10\u00a0s later")] : "Not recorded";
}

/** @type {(title: string, value: Value, reading: Reading, actions: Child) => HTMLElement} */
function valueCard(title, value, { values = [], mode }, actions) {
  const { sibling, bytes, kind } = value;
  const others = values.filter((other) => other !== value);
  const modified = Date.parse(sibling.modified);
  const isNewest = others.length > 0 && others.every((other) => Date.parse(other.sibling.modified) < modified);
  /** @type {(fact: (sibling: Sibling) => HTMLElement) => HTMLElement} */
  const compared = (fact) => (others.some((other) => fact(other.sibling).textContent !== fact(sibling).textContent) ? h("mark", {}, fact(sibling)) : fact(sibling));
  const type = compared(({ content_type }) => h("span.data", {}, content_type ?? "None"));
  return card(
    [title, " ", isNewest && badge("idle", "Newest")],
    [`${kind} · ${size(bytes.length)}`, h("button", { onclick: () => download(bytes) }, "Download")],
    value.controls?.(),
    h("div.content", {}, value.draw()),
    h("div.body", {}, facts([["Written", written(modified, mode, others.length > 0)], ["TTL", compared(ttl)], ["Content type", type]])),
    actions && h("footer.actions", {}, actions),
  );
}

/** @implements {View} */
export class KeyView {
  tab = "buckets";
  needsRing = true;
  /** @type {Reading | undefined} */
  reading;
  /** @type {Resolution | undefined} */
  resolution;
  wasSaved = false;
  /** Counts the reads, so that a late one never replaces a newer. */
  reads = 0;

  /** @param {Bytes} bucket @param {Bytes} key @param {Paging} paging */
  constructor(bucket, key, paging) {
    this.bucket = bucket;
    this.key = key;
    this.paging = paging;
    this.title = `${shortened(key)} · ${printable(bucket)}`;
  }

  async load() {
    // An open resolution keeps its reading: a newer context would overwrite siblings that the user has not seen.
    if (this.resolution) return;
    const number = ++this.reads;
    const reading = await read(this.bucket, this.key, this);
    if (number !== this.reads) return;
    this.reading = reading;
    redraw();
    revealMarks();
  }

  close() {
    this.resolution?.close();
    this.resolution = undefined;
  }

  goTo = (/** @type {Partial<Paging>} */ change) => {
    const { isReversed, skip, find } = Object.assign(this.paging, change);
    const place = { reversed: utf8(isReversed ? "on" : ""), skip: utf8(skip > 0 ? String(skip) : ""), find: utf8(find) };
    redraw();
    history.replaceState(history.state, "", link("key", { bucket: this.bucket, key: this.key, ...place }));
  };

  /** Choosing the same again leaves the form as the user has filled it. @param {Reading} reading @param {number} number @param {boolean} isEdited */
  choose(reading, number, isEdited) {
    const written = async () => {
      Object.assign(this, { reading: await read(this.bucket, this.key, this), resolution: undefined, wasSaved: true });
      redraw("main");
      revealMarks();
    };
    const cancel = () => {
      this.close();
      redraw("main");
    };
    const { bucket, key, resolution } = this;
    if (resolution?.number !== number || (resolution.draft !== undefined) !== isEdited) {
      this.close();
      this.resolution = new Resolution({ bucket, key, values: [], ...reading }, number, isEdited, { written, cancel });
    }
    Object.assign(this, { wasSaved: false, reads: this.reads + 1 });
    redraw(isEdited ? "draft" : "resolve");
  }

  /** @param {Reading} reading @param {Value[]} values */
  siblings(reading, values) {
    const disabled = this.resolution !== undefined && this.resolution.stage !== "open";
    return values.map((value, index) => {
      const number = index + 1;
      const keep = h("button", { "aria-label": `Keep sibling ${number}`, disabled, onclick: () => this.choose(reading, number, false) }, "Keep this value");
      const edit = h("button", { "aria-label": `Edit sibling ${number}`, disabled, onclick: () => this.choose(reading, number, true) }, "Edit…");
      const element = valueCard(`Sibling ${number}`, value, reading, reading.mayWrite && [keep, edit]);
      element.ariaCurrent = this.resolution?.number === number ? "true" : null;
      return element;
    });
  }

  /** @param {Reading} reading */
  values(reading) {
    const { values, mayWrite, error } = reading;
    if (!values) return [failure(this.wasSaved ? "Your value was written, but the key cannot be read now" : "Cannot read the key", error)];
    const saved = this.wasSaved && (values.length > 1 ? notice("warn", "Your value was written, but another write arrived meanwhile.") : notice("good", "The conflict is resolved."));
    if (values.length === 0 && reading.lacksOwners) return [notice("bad", h("strong", {}, "Too few owners of this key responded. "), "It is unknown whether the key has a value.")];
    const stale = reading.lacksOwners && notice("warn", h("strong", {}, "Too few owners of this key responded. "), "Fallback replicas stood in, so this may be outdated.");
    if (values.length === 0) return [notice("idle", "This key has no value. It was never written, was deleted or has expired.")];
    if (values.length === 1) return [stale, saved, valueCard("Value", values[0], reading, null), ...(values[0].cards?.() ?? [])];
    const way = mayWrite ? "Keep one of them, or edit one to merge them." : "You may not write to this bucket, so you cannot resolve this.";
    return [
      stale,
      saved || notice("warn", h("strong", {}, `${values.length} concurrent writes. `), `None of the writers had seen the others' values, so all are kept. Differences are marked. ${way}`),
      h("div.siblings", {}, this.siblings(reading, values)),
      this.resolution?.draw(),
    ];
  }

  /** @param {Cluster} cluster */
  draw(cluster) {
    const { reading } = this;
    const siblings = reading?.values?.length ?? 0;
    const onclick = () => {
      this.wasSaved = false;
      this.load();
    };
    const refresh = reading && h("span.aside", {}, `Read ${duration(Date.now() - reading.at)} ago`, h("button", { disabled: !!this.resolution, onclick }, "Refresh"));
    const [name, whole] = [shortened(this.key), printable(this.key)];
    const rest = name !== whole && h("details", {}, h("summary.muted", {}, `Whole key (${size(this.key.length)})`), h("p.data.mono", {}, whole));
    return [
      h("div", {}, breadcrumbs(this.bucket), h("div.heading", {}, h("h1.data.mono", {}, name), siblings > 1 && badge("warn", "Conflict"), refresh), rest),
      h("div.stack", { id: "values" }, reading ? this.values(reading) : h("p.muted", {}, "Loading…")),
      reading?.owners && h("div.columns.sidebar", {}, replicas(cluster, reading.owners), position(cluster, reading.owners)),
    ];
  }
}
