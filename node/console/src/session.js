// Signing in with a token.

/** @import { Child } from "./dom.js" */
import { Refused, call, failure, token } from "./api.js";
import { h, icon, notice, redraw, submit } from "./dom.js";
import { forgetNotes } from "./memory.js";

/** Why the last token was not accepted. @type {{ error?: unknown }} */
export const rejection = {};

/** Starts afresh, so that nothing read with another token stays on the page. @param {string} [next] */
export function switchTo(next) {
  if (next) token.set(next);
  else token.forget();
  forgetNotes();
  dispatchEvent(new Event("session"));
}

/** @param {string} bearer */
async function signIn(bearer) {
  try {
    if (!/^[ -~]+$/.test(bearer)) throw new Refused({ detail: "a token has only printable ASCII characters", hint: "copy it again" });
    await call("whoami", { bearer });
    rejection.error = undefined;
    switchTo(bearer);
  } catch (error) {
    rejection.error = error;
    redraw("token");
  }
}

/** @type {(title: string, reason: Child) => HTMLElement} */
export function signInForm(title, reason) {
  return h(
    "form.card.gate",
    { onsubmit: submit((field) => signIn(field("token").trim())) },
    icon("lock"),
    h("h1", {}, title),
    h("p.muted", {}, reason),
    !isSecureContext && notice("warn", "This connection is not encrypted, so others could read the token. Use https or a forwarded port."),
    h("label", { for: "token" }, "Token"),
    h("input.mono", { id: "token", name: "token", type: "password", autocomplete: "off", required: true }),
    h("div.optional", {}, rejection.error !== undefined && failure("Not signed in", rejection.error)),
    h("button.primary", {}, "Sign in"),
    h("p.muted.small", {}, "The token stays in this tab and is sent only to this node."),
  );
}
