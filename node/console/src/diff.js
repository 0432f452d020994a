// Where one value differs from others, and which parts of a long one are worth showing.

/** From an offset up to, but not including, another. An empty one is a place where the other value has more. @typedef {[number, number]} Range */
/** @typedef {ArrayLike<string | number>} Units */

/** Beyond these, everything from the first difference to the last counts as different. */
const EFFORT = { edits: 1_000, steps: 20_000_000 };
/** A word, a line break with its indentation, or one character of anything else. A run that is too long for a word is compared by character. */
const UNIT = /(?<![\p{L}\p{M}\p{N}])[\p{L}\p{M}\p{N}]{1,40}(?![\p{L}\p{M}\p{N}])|\n[ \t]*|[^]/gu;

/** @param {string} text @returns {string[]} */
export const words = (text) => text.match(UNIT) ?? [];

/** Whether the best path to a diagonal comes from the one above it, by an insertion. @type {(last: Int32Array, edits: number, index: number) => boolean} */
const inserts = (last, edits, index) => index === 0 || (index < edits && last[index - 1] < last[index]);

/**
 * The fewest edits that turn `own` into `other`, by Myers' algorithm, as ranges of `own`. Null if that takes too long.
 * @type {(own: Units, other: Units) => Range[] | null}
 */
function shortestEdit(own, other) {
  /** For each number of edits, how far into `own` the diagonals -edits, -edits + 2, … reach. @type {Int32Array[]} */
  const fronts = [];
  for (let edits = 0, steps = 0; edits <= EFFORT.edits && steps < EFFORT.steps; edits++) {
    const [last, front] = [fronts[edits - 1], new Int32Array(edits + 1)];
    for (let index = 0; index <= edits; index++) {
      const diagonal = 2 * index - edits;
      let at = edits === 0 ? 0 : inserts(last, edits, index) ? last[index] : last[index - 1] + 1;
      for (; at < own.length && at - diagonal < other.length && own[at] === other[at - diagonal]; at++) steps++;
      front[index] = at;
      if (at >= own.length && at - diagonal >= other.length) return backtrack(fronts, index);
    }
    fronts.push(front);
  }
  return null;
}

/** @type {(fronts: Int32Array[], index: number) => Range[]} */
function backtrack(fronts, index) {
  /** @type {Range[]} */
  const ranges = [];
  for (let edits = fronts.length; edits > 0; edits--) {
    const last = fronts[edits - 1];
    if (inserts(last, edits, index)) ranges.push([last[index], last[index]]);
    else ranges.push([last[--index], last[index] + 1]);
  }
  return ranges;
}

/** Sorted, and with those that touch made one. @param {Range[]} ranges */
function joined(ranges) {
  /** @type {Range[]} */
  const all = [];
  for (const [from, to] of ranges.toSorted(([a], [b]) => a - b)) {
    const last = all.at(-1);
    if (last && from <= last[1]) last[1] = Math.max(last[1], to);
    else all.push([from, to]);
  }
  return all;
}

/** @type {(own: Units, other: Units) => Range} */
function firstToLast(own, other) {
  let [start, end] = [0, 0];
  const shorter = Math.min(own.length, other.length);
  while (start < shorter && own[start] === other[start]) start++;
  while (start + end < shorter && own[own.length - 1 - end] === other[other.length - 1 - end]) end++;
  return [start, own.length - end];
}

/** The units in which `own` differs from any of the others. There is a range unless all are equal. @type {(own: Units, others: Units[]) => Range[]} */
export const differences = (own, others) => joined(others.flatMap((other) => shortestEdit(own, other) ?? [firstToLast(own, other)]));

/** The same for words, as offsets into their text. @type {(own: string[], others: string[][]) => Range[]} */
export function textDifferences(own, others) {
  let [unit, offset] = [0, 0];
  const offsetOf = (/** @type {number} */ wanted) => {
    while (unit < wanted) offset += own[unit++].length;
    return offset;
  };
  return differences(own, others).map(([from, to]) => [offsetOf(from), offsetOf(to)]);
}

/**
 * The parts to show of a value: all if it is within the limit, else the surroundings of its first differences.
 * @type {(length: number, ranges: Range[], limit: number, context: number) => Range[]}
 */
export function excerpt(length, ranges, limit, context) {
  if (length <= limit || ranges.length === 0) return [[0, Math.min(length, limit)]];
  /** @type {Range[]} */
  const around = ranges.flatMap(([from, to]) => (to - from > limit / 4 ? [[from, from + limit / 4], [to, to]] : [[from, to]]));
  let left = limit;
  return joined(around.map(([from, to]) => [Math.max(0, from - context), Math.min(length, to + context)])).flatMap(([from, to]) => {
    const shown = Math.min(left, to - from);
    left -= shown;
    return shown > 0 ? [[from, from + shown]] : [];
  });
}
