// The node's messages, which are written for a terminal: with backticks around code, and IDs for nodes.

import { h } from "./dom.js";

const ID = /\b[0-9a-f]{8}(?:(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})?\b/gi;

/** The name of each node by its short ID, as of the last poll. @type {Map<string, string>} */
export const nodeNames = new Map();

/** As in `kvasir status` and in commands. @param {string} id */
export const shortId = (id) => id.slice(0, 8);

/** @param {string} match */
function withName(match) {
  const id = shortId(match).toLowerCase();
  const name = nodeNames.get(id);
  return name === undefined ? match : name.endsWith(id) ? name : `${name} (${id})`;
}

/** A message with its code set as code, and its nodes named as in the tables. Code keeps its IDs, since it is to be typed. */
export function message(text = "") {
  return text.split(/`([^`]*)`/).map((piece, index) => (index % 2 ? h("code", {}, piece) : piece.replace(ID, withName)));
}

/** The same as a sentence. @param {string} text */
export const sentence = (text, end = ".") => message(text.replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, end));
