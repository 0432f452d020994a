// The part of the client that needs Node.js: environment variables, files and private CAs.

import { readFileSync } from "node:fs";
import { Client } from "./client.js";
import type { ClientOptions } from "./failover.js";
import { Pool, Tls } from "./pool.js";
import { TRANSPORT } from "./transport.js";

/** Reads KVASIR_URL, KVASIR_CA, KVASIR_CERT, KVASIR_KEY, and KVASIR_TOKEN_FILE or KVASIR_TOKEN. Files are read again when they change. */
export function fromEnv(overrides: ClientOptions = {}, env: Record<string, string | undefined> = process.env): Client {
  const { KVASIR_URL, KVASIR_CA, KVASIR_CERT, KVASIR_KEY, KVASIR_TOKEN, KVASIR_TOKEN_FILE } = env;
  if (!KVASIR_URL) throw new TypeError("KVASIR_URL is not set: set it to the URLs of the nodes, separated by commas");
  const urls = KVASIR_URL.split(",").map((url) => url.trim()).filter(Boolean);
  // Connecting times out before the attempt does, so that the request is known to be unsent.
  const pool = new Pool(new Tls(KVASIR_CA, KVASIR_CERT, KVASIR_KEY), Math.min(overrides.attemptTimeoutMs ?? 3000, 600_000) / 2);
  // The file is tiny and cached. An asynchronous read would wait for a busy event loop several times.
  const token = overrides.token ?? (KVASIR_TOKEN_FILE ? () => readFileSync(KVASIR_TOKEN_FILE, "utf8") : KVASIR_TOKEN);
  const options = { ...overrides, token, [TRANSPORT]: overrides.fetch ? undefined : pool };
  return new Client(urls.map((url) => (KVASIR_CA && !url.includes("://") ? `https://${url}` : url)), options);
}
