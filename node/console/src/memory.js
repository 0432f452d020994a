// What a tab remembers across Back and a reload, besides its link: small notes, and the scroll position of each visit.

const NOTES = "kvasir.notes";
const NOTES_MAX = 500;

/** @returns {Map<string, string>} */
const notes = () => new Map(JSON.parse(sessionStorage.getItem(NOTES) ?? "[]"));

/** @param {string} name */
export const recall = (name) => notes().get(name);

/** @param {string} name @param {string} value */
export function remember(name, value) {
  const others = [...notes()].filter(([other]) => other !== name);
  try {
    sessionStorage.setItem(NOTES, JSON.stringify([...others.slice(1 - NOTES_MAX), [name, value]]));
  } catch {
    // The storage is full, which the links of very long keys can achieve.
    forgetNotes();
  }
}

/** Notes name buckets and keys, so they must not outlast a session. */
export const forgetNotes = () => sessionStorage.removeItem(NOTES);

/** Names the entry of the browser's history that is shown. */
let visit = "";
/** The position to return to, and how far that has come: a view grows while its data arrives. @type {{ wanted: number, reached: number } | undefined} */
let returning;

function leave() {
  if (visit) remember(`scroll ${visit}`, String(returning?.reached === scrollY ? returning.wanted : scrollY));
}

/** Starts at the top of a new entry of the history, or where the user left an earlier one. */
export function arrive() {
  leave();
  visit = history.state?.visit ?? String(Math.random());
  history.replaceState({ visit }, "");
  const wanted = Number(recall(`scroll ${visit}`) ?? 0);
  scrollTo(0, 0);
  returning = wanted > 0 ? { wanted, reached: scrollY } : undefined;
}

/** Changes the page, and returns to the remembered position until the user moves. @param {() => void} change */
export function keepingScroll(change) {
  if (returning?.reached !== scrollY) returning = undefined;
  change();
  if (!returning) return;
  scrollTo(0, returning.wanted);
  returning.reached = scrollY;
}

// The browser would scroll before the view has its data.
history.scrollRestoration = "manual";
addEventListener("pagehide", leave);
for (const input of ["pointerdown", "keydown"]) addEventListener(input, () => (returning = undefined));
