// A line chart of one series, whose values can be read with the pointer or the arrow keys.

import { h, redraw, svg } from "./dom.js";
import { duration, short } from "./format.js";

const POINTS = 60;
const WIDTH = POINTS - 1;
const HEIGHT = 100;

/** How many points before the newest the user looks; shared, so that all charts show the same moment. */
let cursor = /** @type {number | null} */ (null);

/** @param {number | null} age */
function look(age) {
  const next = age === null ? null : Math.max(0, Math.min(WIDTH, age));
  if (next === cursor) return;
  cursor = next;
  redraw();
}

/** @param {KeyboardEvent} event */
function onkeydown(event) {
  const by = { ArrowLeft: 1, ArrowRight: -1 }[event.key];
  if (by) look((cursor ?? 0) + by);
}

/** @param {PointerEvent} event */
function onpointermove(event) {
  const { right, width } = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
  look(Math.round(((right - event.clientX) / width) * WIDTH));
}

/** The next round number whose half is round too. @param {number} highest */
function axisTop(highest) {
  const power = 10 ** Math.floor(Math.log10(highest || 1));
  return power * ([1, 2, 4, 6, 8].find((factor) => factor * power >= highest) ?? 10);
}

/** Runs of points without a gap, each point as x and y. @type {(values: (number | undefined)[], top: number) => number[][][]} */
function runs(values, top) {
  const all = [/** @type {number[][]} */ ([])];
  values.forEach((value, age) => {
    if (value === undefined) all.push([]);
    else all[all.length - 1].push([WIDTH - age, Number((HEIGHT * (1 - value / top)).toFixed(1))]);
  });
  return all.filter((run) => run.length > 0);
}

/**
 * @param {{ id: string, title: string, unit: string, stepMs: number }} about
 * @param {(number | undefined)[]} values newest first; undefined leaves a gap
 */
export function chart({ id, title, unit, stepMs }, values) {
  const highest = Math.max(0, ...values.map((value) => value ?? 0));
  const top = axisTop(highest);
  const pieces = runs(values, top);
  const shown = values[cursor ?? 0];
  const plot = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((y) => `M0 ${y}H${WIDTH}`).join("") }),
    svg("path.area", { d: pieces.map((run) => `M${run[0][0]} ${HEIGHT}L${run.join("L")}V${HEIGHT}Z`).join("") }),
    svg("path.line", { d: pieces.map((run) => `M${run.join("L")}h0`).join("") }),
    svg("path.line.dots", { d: pieces.filter((run) => run.length === 1).map(([point]) => `M${point}h0`).join("") }),
    cursor !== null && svg("path.cursor", { d: `M${WIDTH - cursor} 0V${HEIGHT}` }),
  );
  const leave = () => look(null);
  const label = `${title}: at most ${short(highest)} ${unit} in the last ${duration(POINTS * stepMs)}`;
  return h(
    `figure.chart.${highest === 0 ? "flat" : ""}`,
    { id },
    h("figcaption", {}, title, h("span.muted", {}, cursor ? `${duration(cursor * stepMs)} ago` : "")),
    h("p.figure", {}, h("span.value", {}, shown === undefined ? "–" : short(shown)), h("small", {}, unit)),
    h("div.y", { "aria-hidden": "true" }, [top, top / 2, 0].map((tick) => h("span", {}, short(tick)))),
    h("div.plot", { tabindex: 0, role: "img", "aria-label": label, onkeydown, onpointermove, onpointerleave: leave, onblur: leave }, plot),
    h("div.x", { "aria-hidden": "true" }, h("span", {}, `${duration(POINTS * stepMs)} ago`), h("span", {}, "now")),
  );
}
