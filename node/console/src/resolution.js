// The form that resolves a conflict. It stores what it shows when it is confirmed, or nothing.

/** @import { Child } from "./dom.js" */
/** @import { BatchResult, Bytes } from "./schema.js" */
/** @import { Value } from "./value.js" */
import { Refused, clusterNow, failure, lacksOwners, onKey } from "./api.js";
import { settingsOf } from "./buckets.js";
import { card, h, notice, redraw, submit } from "./dom.js";
import { duration, moment, toBase64 } from "./format.js";
import { fromDraft, isEditedAsHex, isEditedIndented, toDraft } from "./value.js";

/** What the page shows of a key with siblings. @typedef {{ bucket: Bytes, key: Bytes, values: Value[], context?: string | null, bucketTtl?: number | null }} Conflict */

const BUTTON = { open: "Resolve conflict", closed: "Resolve conflict", checking: "Checking…", writing: "Writing…" };

/**
 * Why a resolution would no longer do what the page says, judged by a new read, and so by the node's clock.
 * @type {(shown: Value[], expiry: number, now: BatchResult) => { detail: string, hint: string } | undefined}
 */
function obstacle(shown, expiry, now) {
  if (lacksOwners(now)) return { detail: "no owner of the key responded", hint: "try again when one is back" };
  const { siblings = [] } = now;
  const isLost = (/** @type {Value} */ { sibling: { value_b64, expires } }) =>
    !siblings.some((live) => live.value_b64 === value_b64) && !(expires && Date.parse(expires) <= clusterNow());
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
  if (expires) return `${Date.parse(expires) > clusterNow() ? "expires" : "expired"} at ${moment(Date.parse(expires))}`;
  return bucketTtl ? `expires after the bucket's TTL of ${duration(bucketTtl * 1000)}` : "never expires";
}

/** Every control takes its state from here on each redraw, and changes it on input, so the two cannot differ. */
export class Resolution {
  /** Only an open form can be changed, and any but one that is writing can be closed. @type {keyof typeof BUTTON} */
  stage = "open";
  /** @type {(() => Child) | undefined} */
  problem;
  /** Whether a key was pressed anew, rather than held since it opened the form. */
  hasTyped = false;

  /** @param {Conflict} conflict @param {number} number of the chosen sibling @param {boolean} isEdited @param {{ written: () => Promise<void>, cancel: () => void }} on */
  constructor(conflict, number, isEdited, on) {
    this.conflict = conflict;
    this.number = number;
    this.on = on;
    this.value = conflict.values[number - 1];
    /** The number of the sibling whose expiry the result gets. */
    this.expiry = number;
    this.draft = isEdited ? toDraft(this.value) : undefined;
    this.isCompact = isEditedIndented(this.value);
  }

  /** Nothing is sent from now on. */
  close() {
    this.stage = "closed";
  }

  /** Returns the sibling whose expiry is to be written, unless the page is outdated. */
  async check() {
    const { bucket, key, values, bucketTtl } = this.conflict;
    const { sibling } = values[this.expiry - 1];
    const { ttl } = await settingsOf(bucket);
    this.conflict.bucketTtl = ttl;
    if (!sibling.expires && ttl !== bucketTtl) throw new Refused({ detail: "the bucket's TTL has changed", hint: "check the expiry above, and confirm again" });
    const problem = obstacle(values, this.expiry, await onKey(bucket, key, { op: "get" }));
    if (problem) throw new Refused(problem);
    return sibling;
  }

  async save() {
    if (this.stage !== "open") return;
    const { value, draft, conflict: { bucket, key, context } } = this;
    const bytes = draft === undefined ? value.bytes : fromDraft(value, draft, this.isCompact);
    if (typeof bytes === "string") {
      this.problem = () => notice("bad", bytes);
      return redraw("draft");
    }
    this.change({ stage: "checking" });
    const isAt = (/** @type {string} */ stage) => this.stage === stage;
    try {
      const { expires } = await this.check();
      if (isAt("closed")) return;
      this.change({ stage: "writing" });
      await onKey(bucket, key, { op: "put", value_b64: toBase64(bytes), context, content_type: value.sibling.content_type, expires_ms: expires && Date.parse(expires) });
    } catch (error) {
      if (isAt("closed")) return;
      const isUnknown = isAt("writing") && (!(error instanceof Refused) || error.problem.may_be_stored || error.problem.code === "unavailable");
      const what = isUnknown ? "The write failed but may have been stored; cancel and refresh to see" : "Nothing was written";
      return this.change({ stage: "open", problem: () => failure(what, error) });
    }
    await this.on.written();
  }

  /** @param {Partial<Resolution>} change */
  change(change) {
    Object.assign(this, { problem: undefined }, change);
    redraw();
  }

  /** A held key must neither confirm the form that it opened, nor type into it. @param {KeyboardEvent} event */
  ignoreHeldKey(event) {
    this.hasTyped ||= !event.repeat;
    if (event.repeat && event.key === "Enter" && !(this.hasTyped && event.target instanceof HTMLTextAreaElement)) event.preventDefault();
  }

  /** @param {string} draft @param {boolean} isLocked */
  editor(draft, isLocked) {
    const oninput = (/** @type {{ target: HTMLTextAreaElement }} */ event) => void (this.draft = event.target.value);
    const toggle = (/** @type {{ target: HTMLInputElement }} */ event) => this.change({ isCompact: event.target.checked });
    const compact = h("input", { type: "checkbox", ".checked": this.isCompact, disabled: isLocked, oninput: toggle });
    return [
      h("label", { for: "draft" }, isEditedAsHex(this.value) ? "New value, in hexadecimal" : "New value"),
      h("textarea.mono", { id: "draft", ".value": draft, rows: Math.min(20, Math.max(8, draft.split("\n").length)), readonly: isLocked, spellcheck: "false", oninput }),
      isEditedIndented(this.value) && h("label.check", {}, compact, `Store JSON on one line, as sibling ${this.number} is stored`),
    ];
  }

  draw() {
    const { number, expiry, draft, stage, conflict } = this;
    const isLocked = stage !== "open";
    const lifetimes = conflict.values.map(({ sibling }) => lifetime(sibling.expires, conflict.bucketTtl));
    const oninput = (/** @type {{ target: HTMLSelectElement }} */ event) => this.change({ expiry: Number(event.target.value) });
    const options = lifetimes.map((text, index) => h("option", { value: index + 1 }, `Sibling ${index + 1}: ${text}`));
    const expiries = new Set(lifetimes).size > 1 && [h("label", { for: "expiry" }, "Expiry"), h("select", { id: "expiry", ".value": String(expiry), disabled: isLocked, oninput }, options)];
    // The second half of a double click may land here, because opening the form scrolls to it.
    const onclick = (/** @type {MouseEvent} */ event) => void (event.detail > 1 && event.preventDefault());
    const form = h(
      "form.body.stack",
      { id: `resolution-${number}-${draft === undefined}`, onsubmit: submit(() => this.save()), onkeydown: (event) => this.ignoreHeldKey(event) },
      draft !== undefined && this.editor(draft, isLocked),
      expiries,
      h("p", {}, `${draft === undefined ? `Sibling ${number}` : "This value"} replaces all ${lifetimes.length} siblings, with the content type of sibling ${number}, and ${lifetimes[expiry - 1]}. This cannot be undone.`),
      h("div.optional", {}, this.problem?.()),
      h("div.actions", {}, h("button.primary", { id: "resolve", onclick }, BUTTON[stage]), h("button", { type: "button", disabled: stage === "writing", onclick: this.on.cancel }, "Cancel")),
    );
    return card(`${draft === undefined ? "Keep" : "Edit"} sibling ${number}`, null, form);
  }
}
