// The comparison of siblings, against a slow and plain one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { differences } from "../src/diff.js";
import { printable } from "../src/format.js";

/** Every sequence of these units up to a length. */
const sequences = (units, length) => (length === 0 ? [[]] : [[], ...sequences(units, length - 1).flatMap((rest) => units.map((unit) => [unit, ...rest]))]);

function longestCommon(own, other) {
  let row = Array(other.length + 1).fill(0);
  for (const unit of own) row = other.reduce((next, one, at) => [...next, one === unit ? row[at] + 1 : Math.max(row[at + 1], next[at])], [0]);
  return row.at(-1);
}

test("what is left unmarked is a longest common subsequence, and only equal values have no range", () => {
  const all = sequences(["a", "b", "c"], 4);
  for (const own of all) {
    for (const other of all) {
      const ranges = differences(own, [other]);
      const unmarked = own.filter((_, at) => !ranges.some(([from, to]) => from <= at && at < to));
      assert.ok(ranges.every(([from, to]) => from >= 0 && from <= to && to <= own.length));
      assert.deepEqual([unmarked.length, longestCommon(unmarked, other)], Array(2).fill(longestCommon(own, other)), `${own} and ${other}`);
      assert.equal(ranges.length === 0, String(own) === String(other));
    }
  }
});

test("values with very many differences are marked from the first to the last", () => {
  assert.deepEqual(differences(`<${"a".repeat(5000)}>`, [`<${"b".repeat(5000)}>`]), [[1, 5001]]);
});

test("different names are never printed alike", () => {
  const pieces = [" ", "\\", "x20", "xff", "u00a0", "\u00a0", "\u00e9", "e\u0301", "\u200d"].map((text) => [...Buffer.from(text)]);
  const all = sequences([...pieces, [0xff]], 4).map((name) => Uint8Array.from(name.flat()));
  const seen = (name) => printable(name).normalize().replace(/\s+/g, " ").replaceAll("\u200d", "").trim();
  assert.equal(new Set(all.map(seen)).size, all.length);
});
