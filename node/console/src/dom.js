// Building and updating the page. Strings only ever become text nodes and attribute values.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Attributes */

const EVENTS = /** @type {const} */ (["onclick", "onchange", "oninput", "onkeydown", "onsubmit", "onblur", "onpointermove", "onpointerleave"]);

/** The attributes `.value` and `.checked` of each control that has them: what it must show, whatever was typed into it. @type {WeakMap<Element, [string, unknown][]>} */
const controlled = new WeakMap();

/** @param {Element} live @param {Element} wanted */
function control(live, wanted) {
  for (const [name, value] of controlled.get(wanted) ?? []) if (Reflect.get(live, name) !== value) Reflect.set(live, name, value);
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {string[]} classes
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, classes, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith(".")) controlled.set(element, [...(controlled.get(element) ?? []), [name.slice(1), value]]);
    else if (typeof value === "function") Object.assign(element, { [name]: value });
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  if (classes.length > 0) element.classList.add(...classes.filter(Boolean));
  for (const child of children.flat(2)) {
    if (child instanceof Node) element.append(child);
    else if (child || child === 0) element.append(String(child));
  }
  control(element, element);
  return element;
}

/** An HTML element from `tag.class.class`. @type {(name: string, attributes?: Attributes, ...children: Child[]) => HTMLElement} */
export function h(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  return fill(document.createElement(tag), classes, attributes, children);
}

/** The same for SVG. @type {(name: string, attributes?: Attributes, ...children: Child[]) => SVGElement} */
export function svg(name, attributes = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), classes, attributes, children);
}

/**
 * Makes the children of `live` like those of `wanted`, in place, so that focus, selection, scrolling, open details and
 * text in uncontrolled fields survive a refresh. An element is replaced only if its tag or `id` differs.
 * @param {Element} live
 * @param {Element} wanted
 */
export function patch(live, wanted) {
  const children = [...wanted.childNodes];
  while (live.childNodes.length > children.length) live.lastChild?.remove();
  children.forEach((next, index) => {
    const now = live.childNodes[index];
    if (!now) live.append(next);
    else if (now instanceof Text && next instanceof Text) {
      if (now.data !== next.data) now.data = next.data;
    } else if (now instanceof Element && next instanceof Element && now.tagName === next.tagName && now.id === next.id) {
      for (const name of now.getAttributeNames()) if (!next.hasAttribute(name) && name !== "open") now.removeAttribute(name);
      for (const { name, value } of next.attributes) if (now.getAttribute(name) !== value) now.setAttribute(name, value);
      for (const event of EVENTS) Reflect.set(now, event, Reflect.get(next, event));
      patch(now, next);
      control(now, next);
    } else now.replaceWith(next);
  });
}

/** Has the page drawn again from the current state. @param {string} [focus] the id of an element to focus afterwards */
export function redraw(focus) {
  dispatchEvent(new Event("redraw"));
  if (focus) document.getElementById(focus)?.focus();
}

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13Z";

/** Each tone has its own shape, so that colour never carries a meaning alone. */
const ICONS = {
  good: `${CIRCLE}M5.3 8.2l1.9 1.9 3.5-3.9`,
  warn: "M8 2L1.5 13.5h13ZM8 6.5v3M8 11.5v.1",
  bad: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3ZM6 6l4 4M10 6l-4 4",
  busy: "M2 5.5h11M10.5 3l2.5 2.5L10.5 8M14 10.5H3M5.5 8L3 10.5 5.5 13",
  idle: `${CIRCLE}M5.5 8h5`,
  lock: "M3.5 7h9v7h-9ZM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7",
  theme: "M8 5.2a2.8 2.8 0 1 0 0 5.6a2.8 2.8 0 0 0 0-5.6ZM8 1v1.3M8 13.7V15M1 8h1.3M13.7 8H15M3 3l1 1M12 12l1 1M3 13l1-1M12 4l1-1",
};

/** @typedef {"good" | "warn" | "bad" | "busy" | "idle"} Tone */

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return svg("svg.icon", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
}

/** @type {(tone: Tone, text: string | Node) => HTMLElement} */
export function badge(tone, text) {
  return h(`span.badge.${tone}`, {}, icon(tone), text);
}

/** @type {(tone: Tone, ...content: Child[]) => HTMLElement} */
export function notice(tone, ...content) {
  return h(`div.notice.${tone}`, { role: tone === "bad" ? "alert" : "status" }, icon(tone), h("div", {}, ...content));
}

/** @type {(title: Child, aside: Child, ...content: Child[]) => HTMLElement} */
export function card(title, aside, ...content) {
  return h("section.card", {}, h("header", {}, h("h2", {}, title), h("div.aside", {}, aside)), ...content);
}

/**
 * @param {string} label
 * @param {string[]} columns titles, each with the classes of its cells after a dot: `num` aligns right, `wide` hides on phones
 * @param {Child[][]} rows
 */
export function table(label, columns, rows) {
  const parts = columns.map((column) => column.split("."));
  const classes = parts.map((part) => part.slice(1).join("."));
  const head = parts.map(([title], index) => h(`th.${classes[index]}`, { scope: "col" }, title));
  const body = rows.map((cells) => h("tr", {}, cells.map((cell, index) => h(`td.${classes[index]}`, {}, cell))));
  return h("div.scroll", {}, h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body)));
}

/** @param {[string, Child][]} pairs */
export function facts(pairs) {
  return h("dl.facts", {}, pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))));
}

/** @param {Uint8Array<ArrayBuffer>} bytes */
export function download(bytes) {
  // Never the stored content type: opened as HTML, the value would be a page of the console's origin.
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  h("a", { href, download: "value.bin" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 10_000);
}

/** Handles the submission of a form with its fields. @param {(field: (name: string) => string, by: string) => unknown} action */
export function submit(action) {
  return (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
    action((name) => String(data.get(name)), event.submitter?.id ?? "");
  };
}
