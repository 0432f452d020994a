// One key: its values side by side, resolving a conflict, and its replicas.

/** @import { Cluster } from "./cluster.js" */
/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { BatchResult, Bytes, Owners, Whoami } from "./schema.js" */
/** @import { Paging, Value } from "./value.js" */
import { Refused, call, failure, lacksOwners, onKey } from "./api.js";
import { breadcrumbs, defaultTtl } from "./buckets.js";
import { badge, card, facts, h, notice, redraw, submit } from "./dom.js";
import { duration, moment, printable, shortened, size, toBase64, toUrl } from "./format.js";
import { position, replicas } from "./replicas.js";
import { download, fromDraft, isEditedAsHex, readValue, toDraft } from "./value.js";

/** `expiry` is the number of the sibling whose expiry the result gets. @typedef {{ value: Value, number: number, expiry: number, draft?: string, problem?: () => Child, isSaving?: boolean }} Resolution */
/** @typedef {{ mayWrite: boolean, owners?: Owners, values?: Value[], context?: string | null, lacksOwners?: boolean, bucketTtl?: number | null, error?: unknown, at: number }} Reading */

/** @type {(bucket: Bytes, key: Bytes, paging: Paging) => Promise<Reading>} */
async function read(bucket, key, paging) {
  /** @type {Reading} */
  const reading = { mayWrite: false, at: Date.now() };
  try {
    const me = /** @type {Whoami} */ (await call(`whoami?bucket=${toUrl(bucket)}`));
    reading.mayWrite = me.mayWrite;
    // The replicas first, because reading the key repairs them.
    if (me.mayRead || me.mayOperate) reading.owners = await call(`owners?bucket=${toUrl(bucket)}&key=${toUrl(key)}`);
    if (!me.mayRead) throw new Refused({ detail: `${me.user} may not read this bucket`, hint: "sign in with another token" });
    const result = await onKey(bucket, key, { op: "get" });
    const { siblings = [], context } = result;
    const bucketTtl = siblings.length > 1 && me.mayWrite ? await defaultTtl(bucket) : null;
    return { ...reading, values: siblings.map((sibling) => readValue(sibling, paging)), context, lacksOwners: lacksOwners(result), bucketTtl };
  } catch (error) {
    return { ...reading, error };
  }
}

/** @param {string | null} expires */
function ttl(expires) {
  if (!expires) return "None";
  const left = Date.parse(expires) - Date.now();
  return h("span", { title: `Expires ${moment(Date.parse(expires))}` }, left > 0 ? `${duration(left)} left` : "Expired");
}

/**
 * Why a resolution would no longer do what the page says, judged by a new read, and so by the node's clock.
 * @type {(shown: Value[], expiry: number, now: BatchResult) => { detail: string, hint: string } | undefined}
 */
function obstacle(shown, expiry, now) {
  if (lacksOwners(now)) return { detail: "no owner of the key responded", hint: "try again when one is back" };
  const { siblings = [] } = now;
  const isLost = (/** @type {Value} */ { sibling: { value_b64, expires } }) =>
    !siblings.some((live) => live.value_b64 === value_b64) && !(expires && Date.parse(expires) <= Date.now());
  if (siblings.length === 0 || shown.some(isLost)) {
    return { detail: "the key was deleted, overwritten or has expired since this page read it", hint: "cancel and refresh to see what it holds now" };
  }
  const { expires } = shown[expiry - 1].sibling;
  if (expires && !siblings.some((live) => live.expires === expires)) {
    return { detail: `the expiry of sibling ${expiry} has passed or changed, and could delete the key`, hint: "choose another expiry" };
  }
}

/** When a value that is written with this expiry ends. @type {(expires: string | null, bucketTtl?: number | null) => string} */
function lifetime(expires, bucketTtl) {
  if (expires) return `${Date.parse(expires) > Date.now() ? "expires" : "expired"} at ${moment(Date.parse(expires))}`;
  return bucketTtl ? `expires after the bucket's TTL of ${duration(bucketTtl * 1000)}` : "never expires";
}

/** @type {(title: string, value: Value, others: Value[], actions: Child) => HTMLElement} */
function valueCard(title, value, others, actions) {
  const { sibling, bytes, kind, omitted } = value;
  // Increments have no timestamp.
  const modified = Date.parse(sibling.modified);
  const isNewest = others.length > 0 && others.every((other) => Date.parse(other.sibling.modified) < modified);
  return card(
    [title, " ", isNewest && badge("idle", "Newest")],
    [`${kind} · ${size(bytes.length)}`, value.controls?.(), h("button", { onclick: () => download(value) }, "Download")],
    h("div.content", {}, value.draw(others), omitted && h("p.body.muted", {}, `${omitted} not shown. Download the value to see all of it.`)),
    h("div.body", {}, facts([["Written", modified > 0 ? moment(modified, others.length > 0) : "Not recorded"], ["TTL", ttl(sibling.expires)], ["Content type", h("span.data", {}, sibling.content_type ?? "None")]])),
    actions && h("footer.actions", {}, actions),
  );
}

/** @implements {View} */
export class KeyView {
  title = "Key";
  tab = "buckets";
  needsRing = true;
  /** @type {Reading | undefined} */
  reading;
  /** @type {Resolution | undefined} */
  resolution;
  wasSaved = false;
  paging = { isReversed: false, page: 0 };

  /** @param {Bytes} bucket @param {Bytes} key */
  constructor(bucket, key) {
    this.bucket = bucket;
    this.key = key;
  }

  async load() {
    // An open resolution keeps its reading: a newer context would overwrite siblings that the user has not seen.
    const reading = this.resolution ? undefined : await read(this.bucket, this.key, this.paging);
    if (!this.resolution) this.reading = reading;
    redraw();
  }

  /** @param {Resolution} [resolution] */
  choose(resolution) {
    Object.assign(this, { resolution, wasSaved: false });
    redraw(resolution ? (resolution.draft === undefined ? "resolve" : "draft") : "main");
  }

  /** Returns the sibling whose expiry is to be written, unless the page is outdated. @param {Resolution} resolution @param {Reading} reading */
  async check({ expiry }, reading) {
    const { values = [], bucketTtl } = reading;
    const { sibling } = values[expiry - 1];
    reading.bucketTtl = await defaultTtl(this.bucket);
    if (!sibling.expires && reading.bucketTtl !== bucketTtl) throw new Refused({ detail: "the bucket's TTL has changed", hint: "check the expiry above, and confirm again" });
    const problem = obstacle(values, expiry, await onKey(this.bucket, this.key, { op: "get" }));
    if (problem) throw new Refused(problem);
    return sibling;
  }

  /** @param {Resolution} resolution @param {Reading} reading */
  async save(resolution, reading) {
    if (resolution.isSaving) return;
    const { value, draft } = resolution;
    const bytes = draft === undefined ? value.bytes : fromDraft(value, draft);
    if (typeof bytes === "string") {
      resolution.problem = () => notice("bad", bytes);
      return redraw("draft");
    }
    Object.assign(resolution, { isSaving: true, problem: undefined });
    redraw();
    let wasSent = false;
    try {
      const { expires } = await this.check(resolution, reading);
      const expires_ms = expires && Date.parse(expires);
      wasSent = true;
      await onKey(this.bucket, this.key, { op: "put", value_b64: toBase64(bytes), context: reading.context, content_type: value.sibling.content_type, expires_ms });
      Object.assign(this, { reading: await read(this.bucket, this.key, this.paging), resolution: undefined, wasSaved: true });
      redraw("main");
    } catch (error) {
      const isUnknown = wasSent && (!(error instanceof Refused) || error.problem.may_be_stored || error.problem.code === "unavailable");
      const what = isUnknown ? "The write failed but may have been stored; cancel and refresh to see" : "Nothing was written";
      Object.assign(resolution, { isSaving: false, problem: () => failure(what, error) });
      redraw();
    }
  }

  /** @param {Resolution} resolution @param {Reading} reading */
  resolver(resolution, reading) {
    const { value, number, expiry, draft, problem, isSaving } = resolution;
    const lifetimes = (reading.values ?? []).map(({ sibling }) => lifetime(sibling.expires, reading.bucketTtl));
    const chooseExpiry = (/** @type {{ target: HTMLSelectElement }} */ event) => {
      Object.assign(resolution, { expiry: Number(event.target.value), problem: undefined });
      redraw();
    };
    const options = lifetimes.map((text, index) => h("option", { value: index + 1, selected: index + 1 === expiry }, `Sibling ${index + 1}: ${text}`));
    const expiries = new Set(lifetimes).size > 1 && [h("label", { for: "expiry" }, "Expiry"), h("select", { id: "expiry", oninput: chooseExpiry }, options)];
    const oninput = (/** @type {{ target: HTMLTextAreaElement }} */ event) => void (resolution.draft = event.target.value);
    const editor = draft !== undefined && [
      h("label", { for: "draft" }, isEditedAsHex(value) ? "New value, in hexadecimal" : "New value"),
      h("textarea.mono", { id: "draft", rows: Math.min(20, Math.max(8, draft.split("\n").length)), spellcheck: "false", oninput }, draft),
    ];
    const form = h(
      "form.body.stack",
      { id: `resolution-${number}-${draft === undefined}`, onsubmit: submit(() => this.save(resolution, reading)) },
      editor,
      expiries,
      h("p", {}, `${editor ? "This value" : `Sibling ${number}`} replaces all ${lifetimes.length} siblings, with the content type of sibling ${number}, and ${lifetimes[expiry - 1]}. This cannot be undone.`),
      h("div.optional", {}, problem?.()),
      h("div.actions", {}, h("button.primary", { id: "resolve" }, isSaving ? "Writing…" : "Resolve conflict"), h("button", { type: "button", onclick: () => this.choose() }, "Cancel")),
    );
    return card(editor ? `Edit sibling ${number}` : `Keep sibling ${number}`, null, form);
  }

  /** @param {Reading} reading */
  values(reading) {
    const { values, mayWrite, error } = reading;
    if (!values) return [failure("Cannot read the key", error)];
    const saved = this.wasSaved && (values.length > 1 ? notice("warn", "Your value was written, but another write arrived meanwhile.") : notice("good", "The conflict is resolved."));
    if (values.length === 0 && reading.lacksOwners) return [notice("bad", h("strong", {}, "No owner of this key responded. "), "It is unknown whether the key has a value.")];
    const stale = reading.lacksOwners && notice("warn", h("strong", {}, "No owner of this key responded. "), "This comes from fallback replicas and may be outdated.");
    if (values.length === 0) return [notice("idle", "This key has no value. It was never written, was deleted or has expired.")];
    if (values.length === 1) return [stale, saved, valueCard("Value", values[0], [], null)];
    const cards = values.map((value, index) => {
      const number = index + 1;
      const keep = h("button", { "aria-label": `Keep sibling ${number}`, onclick: () => this.choose({ value, number, expiry: number }) }, "Keep this value");
      const edit = h("button", { "aria-label": `Edit sibling ${number}`, onclick: () => this.choose({ value, number, expiry: number, draft: toDraft(value) }) }, "Edit…");
      const element = valueCard(`Sibling ${number}`, value, values.filter((other) => other !== value), mayWrite && [keep, edit]);
      element.ariaCurrent = this.resolution?.number === number ? "true" : null;
      return element;
    });
    const way = mayWrite ? "Keep one of them, or edit one to merge them." : "You may not write to this bucket, so you cannot resolve this.";
    return [
      stale,
      saved || notice("warn", h("strong", {}, `${values.length} concurrent writes. `), `None of the writers had seen the others' values, so all are kept. Differences are marked. ${way}`),
      h("div.siblings", {}, cards),
      this.resolution && this.resolver(this.resolution, reading),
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
