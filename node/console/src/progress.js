// Work in the background: membership changes, anti-entropy and hinted handoff.

/** @import { Cluster } from "./cluster.js" */
/** @import { Child, Tone } from "./dom.js" */
/** @import { Operation } from "./schema.js" */
import { nameOf, names } from "./cluster.js";
import { badge, card, h } from "./dom.js";
import { count, duration, plural, size } from "./format.js";
import { message } from "./messages.js";

/** @type {Record<Operation["state"], [Tone, string]>} */
const STATES = {
  planned: ["idle", "Planned"],
  running: ["busy", "Running"],
  done: ["good", "Done"],
  failed: ["bad", "Failed"],
  cancelled: ["idle", "Cancelled"],
};

/** The largest handoff backlog since it was last empty, against which progress is measured. */
let backlogPeak = 0;

/** @type {(title: string, state: [Tone, string], progress: [number, number] | null, ...notes: Child[]) => HTMLElement} */
function task(title, state, progress, ...notes) {
  return h(
    "li.task",
    {},
    h("div.spread", {}, h("strong", {}, title), badge(...state)),
    progress && h("progress.busy", { value: progress[0], max: progress[1] || 1, "aria-label": title }),
    notes.filter(Boolean).map((note) => h("p.muted", {}, note)),
  );
}

/** @type {(cluster: Cluster, operation: Operation) => HTMLElement} */
function operation(cluster, { request, state, movesDone, movesTotal, movedBytes, cancelling, message: note }) {
  const subject = request.replaces ?? request.node;
  return task(
    `${request.kind[0].toUpperCase()}${request.kind.slice(1)} ${subject ? nameOf(cluster, subject) : ""}`,
    cancelling ? ["warn", "Cancelling"] : STATES[state],
    state === "running" ? [movesDone, movesTotal] : null,
    movesTotal > 0 && `${count(movesDone)} of ${plural(movesTotal, "replica")} moved, ${size(movedBytes)}`,
    note && message(note),
  );
}

/** @param {Cluster} cluster */
export function operations(cluster) {
  const tasks = cluster.operations.map((one) => operation(cluster, one));
  const list = tasks.length > 0 ? h("ul.tasks", { id: "operations" }, tasks) : h("p.body.muted", {}, "Nothing is running, and nothing ran recently.");
  return card("Operations", null, list);
}

/** @param {Cluster} cluster */
function repair(cluster) {
  const all = cluster.activity.nodes.map((node) => ({ ...node.repair, name: nameOf(cluster, node.id) }));
  const running = all.filter((node) => node.running);
  const paused = all.filter((node) => node.paused);
  const differing = all.filter((node) => node.differingPartitions > 0);
  const done = running.reduce((sum, node) => sum + node.comparisonsDone, 0);
  const total = running.reduce((sum, node) => sum + node.comparisonsTotal, 0);
  const oldest = Math.max(...all.map((node) => node.lastCompleteAgoMs ?? Infinity));
  const age = oldest < Infinity ? `Every replica was compared within the last ${duration(oldest)}.` : "Not every replica has been compared since its node started.";
  return task(
    "Anti-entropy repair",
    paused.length > 0 ? ["warn", "Paused"] : running.length > 0 ? ["busy", "Running"] : ["idle", "In the background"],
    running.length > 0 ? [done, total] : null,
    running.length > 0 ? `${count(done)} of ${plural(total, "comparison")} on ${names(running)}` : age,
    paused.length > 0 && `Paused on ${names(paused)}.`,
    differing.length > 0 && `Partitions are known to differ on ${names(differing)}.`,
  );
}

/** @param {Cluster} cluster */
function handoff(cluster) {
  const all = cluster.activity.nodes.flatMap(({ id, handoff }) => (handoff ? [{ ...handoff, name: nameOf(cluster, id) }] : []));
  const hints = all.reduce((sum, node) => sum + node.hints, 0);
  const fallbacks = all.reduce((sum, node) => sum + node.standInCopies, 0);
  const failed = all.filter((node) => node.failure);
  const down = [...cluster.nodes.values()].filter((node) => node.member && !node.isUp);
  const held = [hints && plural(hints, "hint"), fallbacks && plural(fallbacks, "fallback replica")];
  const left = hints + fallbacks;
  backlogPeak = left === 0 ? 0 : Math.max(backlogPeak, left);
  if (all.length === 0) return task("Hinted handoff", ["good", "Nothing pending"], null, "No responding node holds writes for another.");
  return task(
    "Hinted handoff",
    failed.length > 0 ? ["bad", "Unavailable"] : down.length > 0 ? ["warn", "Waiting"] : ["busy", "Delivering"],
    down.length > 0 ? null : [backlogPeak - left, backlogPeak],
    `${held.filter(Boolean).join(" and ") || "An unknown number"} left on ${names(all)}.`,
    down.length > 0 && `Writes for ${names(down)} are delivered on return.`,
    failed.length > 0 && [`${failed[0].name}: `, message(failed[0].failure)],
  );
}

/** @param {Cluster} cluster */
export function maintenance(cluster) {
  return card("Replica maintenance", null, h("ul.tasks", { id: "maintenance" }, handoff(cluster), repair(cluster)));
}
