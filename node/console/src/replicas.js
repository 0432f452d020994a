// Where a key is on the ring, and what each of its owners holds.

/** @import { Cluster } from "./cluster.js" */
/** @import { Child } from "./dom.js" */
/** @import { Owner, Owners, StoredSibling } from "./schema.js" */
import { clusterNow } from "./api.js";
import { nameAndId } from "./cluster.js";
import { badge, card, facts, h, table } from "./dom.js";
import { asText, count, fromBase64, percent, printable, size } from "./format.js";
import { message } from "./messages.js";
import { ringDrawing } from "./ring-drawing.js";
import { swatch } from "./ring.js";

const SIBLINGS_SHOWN = 4;

/** @type {(cluster: Cluster, owners: Owners) => HTMLElement} */
export function position(cluster, { partition, keyHash }) {
  const turn = parseInt(keyHash, 16) / 2 ** 64;
  const isCurrent = cluster.partitions.length === 2 ** partition.bits;
  const selected = { partition: partition.index, position: turn, isSmall: true };
  return card(
    "Position",
    null,
    isCurrent && h("div.dial.small", {}, ringDrawing(cluster, selected, [String(partition.index), "partition"])),
    h("div.body", {}, facts([["Partition", `${partition.index} of ${count(2 ** partition.bits)}`], ["Hash", h("span.mono", { title: `${percent(turn)} of the way round` }, keyHash)]])),
  );
}

/** The beginning of a value, which may end in the middle of a character. @param {string} base64 */
function preview(base64) {
  const bytes = fromBase64(base64);
  const whole = [0, 1, 2, 3].map((cut) => bytes.slice(0, bytes.length - cut)).find((start) => asText(start) !== null);
  return printable(bytes.length > 100 && whole ? whole : bytes);
}

/** @param {StoredSibling} sibling */
function stored({ tombstone, expiresMs, valueBytes, previewBase64, partBase64, incrementSum }) {
  const text = [...new Set([partBase64, previewBase64])].flatMap((base64) => (base64 ? [preview(base64)] : [])).join(" = ");
  const hasExpired = expiresMs !== undefined && expiresMs < clusterNow();
  const note = tombstone ? "tombstone" : previewBase64 === undefined ? (partBase64 ? "" : "metadata") : size(valueBytes);
  return h("li", {}, text && h("span.mono.clip", {}, text), incrementSum && `plus increments of ${incrementSum}`, h("span.muted", {}, note, hasExpired && ", expired"));
}

/** @type {(owner: Owner, all: Owner[]) => Child[]} */
function holds({ replica, failure }, all) {
  if (!replica) return [badge("bad", "No response"), h("span.muted", {}, message(failure)), "–"];
  const responded = all.filter((other) => other.replica);
  const alike = responded.filter((other) => other.replica?.digest === replica.digest).length;
  const state = alike === responded.length ? badge("good", responded.length > 1 ? "In sync" : "Responded")
    : alike * 2 > responded.length ? badge("good", "Majority") : badge("warn", "Differs");
  const more = replica.siblingsTotal - SIBLINGS_SHOWN;
  const isListed = replica.siblings.some((sibling) => sibling.incrementSum);
  const increments = replica.incrementSum && !isListed && h("li", {}, `increments that add up to ${replica.incrementSum}`);
  const valuesFirst = replica.siblings.toSorted((a, b) => Number(a.tombstone) - Number(b.tombstone));
  const list = h("ul.stored", {}, valuesFirst.slice(0, SIBLINGS_SHOWN).map(stored), more > 0 && h("li.muted", {}, `and ${count(more)} more`), increments);
  return [state, replica.digest ? list : h("span.muted", {}, "Nothing"), replica.digest?.slice(0, 8) ?? "–"];
}

/** @type {(cluster: Cluster, owners: Owners) => HTMLElement} */
export function replicas(cluster, { owners }) {
  const who = (/** @type {Owner} */ { node }) => {
    const member = cluster.nodes.get(node);
    const datacenter = cluster.status.datacenters && h("span.muted", {}, member?.datacenter);
    return h("span.who", {}, swatch(cluster, member), nameAndId(cluster, node), datacenter);
  };
  if (owners.every((owner) => !owner.replica && !owner.failure)) {
    const why = h("p.body.muted", {}, "Seeing what each replica holds needs the admin token or ", h("code", {}, "cluster: operate"), ".");
    return card("Replicas", null, table("Replicas", ["Node"], owners.map((owner) => [who(owner)])), why);
  }
  const rows = owners.map((owner) => [who(owner), ...holds(owner, owners)]);
  return card("Replicas", "Before read repair", table("Replicas", ["Node", "State", "Holds.fill", "Digest.mono.wide"], rows));
}
