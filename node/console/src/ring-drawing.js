// The hash ring as SVG: one track per replica, and the state of the partitions around them.

/** @import { Cluster, Member, Partition } from "./cluster.js" */
import { partitionState } from "./cluster.js";
import { svg } from "./dom.js";

/** More owners than this cannot be told apart by colour: then only the selected one has a colour. */
export const COLOURS = 8;
/** Narrower cells than these could not be seen, so neighbouring partitions share one. */
const CELLS_MAX = 512;
const LETTERS_UP_TO = 64;
const OUTER = 196;
const INNER = 118;
/** The space between the tracks of different data centers, shared by all boundaries. */
const DATACENTER_GAPS = 10;

/** The letter of a node in a small cluster. @param {Member} node */
export const letter = (node) => String.fromCharCode(65 + node.index);

/** @type {(turn: number, radius: number) => string[]} */
function point(turn, radius) {
  return [Math.sin(turn * 2 * Math.PI) * radius, -Math.cos(turn * 2 * Math.PI) * radius].map((value) => value.toFixed(2));
}

/** Part of an annulus, clockwise from the top, in turns. @type {(from: number, to: number, inner: number, outer: number) => string} */
function sector(from, to, inner, outer) {
  const large = to - from > 0.5 ? 1 : 0;
  return `M${point(from, outer)}A${outer} ${outer} 0 ${large} 1 ${point(to, outer)}L${point(to, inner)}A${inner} ${inner} 0 ${large} 0 ${point(from, inner)}Z`;
}

/** The mark of a state: a bar, a long spike or a dot. @type {(tone: string, from: number, to: number) => string} */
function mark(tone, from, to) {
  const middle = (from + to) / 2;
  if (tone === "warn") return sector(from, to, OUTER + 5, OUTER + 10);
  const half = Math.max(0.003, Math.min(0.006, (to - from) / 2));
  if (tone === "bad") return `M${point(middle - half, OUTER + 5)}L${point(middle, OUTER + 21)}L${point(middle + half, OUTER + 5)}Z`;
  return `M${point(middle, OUTER + 16)}h0`;
}

/** @param {Cluster} cluster */
function cells({ partitions }) {
  const width = Math.max(1, partitions.length / CELLS_MAX);
  return Array.from({ length: partitions.length / width }, (_, index) => partitions.slice(index * width, (index + 1) * width));
}

/** The classes of a replica's cell. @type {(cluster: Cluster, cell: Partition[], track: number, selected?: string) => string} */
function paint({ nodes }, cell, track, selected) {
  const replicas = cell.map((partition) => partition.replicas[track]);
  const owner = nodes.get(replicas[0].owner);
  const isSelected = replicas.some((replica) => replica.owner === selected);
  if (nodes.size > COLOURS || !owner) {
    if (isSelected) return "owner0";
    return replicas.some((replica) => !replica.isUp) ? "lost" : `grey${(owner?.index ?? 0) % 3}`;
  }
  if (isSelected && selected !== owner.id) return `owner${nodes.get(selected ?? "")?.index}`;
  return `owner${owner.index}${replicas[0].isUp ? "" : ".hollow"}${selected && !isSelected ? ".faint" : ""}`;
}

/**
 * @param {Cluster} cluster
 * @param {{ node?: string, partition?: number, position?: number, isSmall?: boolean }} selected `position` is in turns
 * @param {[string, string]} caption the two lines in the middle
 */
export function ringDrawing(cluster, selected, caption) {
  const all = cells(cluster);
  const tracks = all[0][0].replicas.length;
  const depth = Math.min(26, (OUTER - INNER) / tracks);
  const sites = [...new Set(all[0][0].replicas.map((replica) => replica.datacenter))];
  const siteGap = sites.length > 1 ? DATACENTER_GAPS / (sites.length - 1) : 0;
  const gap = all.length > 256 ? 0 : Math.min(0.0008, 0.06 / all.length);
  const hasLetters = !selected.isSmall && all.length <= LETTERS_UP_TO && cluster.nodes.size <= COLOURS && depth > 12;
  /** One path for each look keeps the page small. @type {Map<string, string>} */
  const paths = new Map();
  /** @type {SVGElement[]} */
  const letters = [];
  /** @type {(classes: string, path: string) => unknown} */
  const add = (classes, path) => paths.set(classes, (paths.get(classes) ?? "") + path);
  all.forEach((cell, index) => {
    const [from, to] = [index / all.length + gap, (index + 1) / all.length - gap - 1e-5];
    cell[0].replicas.forEach((replica, track) => {
      const [outer, classes] = [OUTER - track * depth - sites.indexOf(replica.datacenter) * siteGap, paint(cluster, cell, track, selected.node)];
      add(`cell.${classes}`, sector(from, to, outer - depth + 2, outer));
      const [owner, [x, y]] = [cluster.nodes.get(replica.owner), point((from + to) / 2, outer - depth / 2 + 1)];
      if (hasLetters && owner) letters.push(svg(`text.letter.${classes}`, { x, y }, letter(owner)));
    });
    const tones = new Set(cell.map((partition) => partitionState(partition)[0]));
    const worst = tones.has("bad") ? "bad" : tones.has("warn") && "warn";
    if (worst) add(`mark.${worst}`, mark(worst, from, to));
    if (cell.some((partition) => partition.isMoving)) add("mark.busy", mark("busy", from, to));
  });
  const inner = OUTER - tracks * depth - (sites.length - 1) * siteGap;
  const { partition, position } = selected;
  const total = cluster.partitions.length;
  return svg(
    "svg.ring",
    { viewBox: "-222 -222 444 444", "aria-hidden": "true" },
    [...paths].map(([classes, d]) => svg(`path.${classes}`, { d })),
    letters,
    partition !== undefined && svg("path.chosen", { d: sector(partition / total, (partition + 1) / total - 1e-5, inner - 1, OUTER + 3) }),
    position !== undefined && svg("path.pin", { d: `M${point(position, inner - 3)}L${point(position - 0.018, inner - 24)}L${point(position + 0.018, inner - 24)}Z` }),
    svg("text.total", { y: selected.isSmall ? -12 : -8 }, caption[0]),
    svg("text.caption", { y: selected.isSmall ? 30 : 20 }, caption[1]),
  );
}

/** For each node, the ring unrolled: a path through the partitions of which it has a replica. @param {Cluster} cluster */
export function strips(cluster) {
  const all = cells(cluster);
  const width = all.length > 128 ? 1 : 0.7;
  /** @type {Map<string, string>} */
  const paths = new Map();
  all.forEach((cell, index) => {
    const owners = new Set(cell.flatMap((partition) => partition.replicas.map((replica) => replica.owner)));
    for (const owner of owners) paths.set(owner, `${paths.get(owner) ?? ""}M${index} 0h${width}v1H${index}Z`);
  });
  return { viewBox: `0 0 ${all.length} 1`, paths };
}
