// The part of the client that needs Node.js: environment variables, files and private CAs.

import { readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
// The fetch of Node.js cannot be given a CA. It is built from this package, which can.
import { Agent, type RequestInit, fetch as fetchWithAgent } from "undici";
import { Client } from "./client.js";
import type { ClientOptions } from "./failover.js";

/** Reads KVASIR_URL, KVASIR_CA, KVASIR_CERT, KVASIR_KEY, and KVASIR_TOKEN_FILE or KVASIR_TOKEN. */
export function fromEnv(overrides: ClientOptions = {}, env: Record<string, string | undefined> = process.env): Client {
  const { KVASIR_URL, KVASIR_CA, KVASIR_CERT, KVASIR_KEY, KVASIR_TOKEN, KVASIR_TOKEN_FILE } = env;
  if (!KVASIR_URL) throw new TypeError("KVASIR_URL is not set: set it to the URLs of the nodes, separated by commas");
  const [ca, cert, key] = [KVASIR_CA, KVASIR_CERT, KVASIR_KEY || KVASIR_CERT].map((file) => (file ? readFileSync(file) : undefined));
  const urls = KVASIR_URL.split(",").map((url) => url.trim()).filter(Boolean);
  // Connecting times out before the attempt does, so that the request is known to be unsent.
  const dispatcher = new Agent({ connect: { ca, cert, key, timeout: (overrides.attemptTimeoutMs ?? 3000) / 2 } });
  const send = (url: string, init: RequestInit) => fetchWithAgent(url, { ...init, dispatcher });
  const token = KVASIR_TOKEN_FILE ? () => readFile(KVASIR_TOKEN_FILE, "utf8") : KVASIR_TOKEN;
  const options = { token, fetch: send as unknown as typeof fetch, ...overrides };
  return new Client(urls.map((url) => (ca && !url.includes("://") ? `https://${url}` : url)), options);
}
