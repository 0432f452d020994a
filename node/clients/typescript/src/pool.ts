// The connections of a client in Node.js.

import { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { type SecureContext, createSecureContext } from "node:tls";
// The fetch of Node.js can neither be given a CA nor drop connections. It is built from this package, which can.
import { Client, type RequestInit, fetch } from "undici";
import { type Incoming, type Outgoing, type Transport, receive } from "./transport.js";

const IDLE_MAX = 64;
/** Lets a load balancer spread the clients again after nodes were added or restarted. */
const AGE_MAX_MS = 60_000;

/** A TLS context that follows its files. */
export class Tls {
  readonly #files: (string | undefined)[];
  #loaded: [stamps: string, context: SecureContext];

  constructor(ca?: string, cert?: string, key?: string) {
    this.#files = [ca, cert, key || cert].map((file) => file && resolve(file));
    this.#loaded = [this.#stamps(), this.#load()];
  }

  current(): SecureContext {
    try {
      const stamps = this.#stamps();
      if (stamps !== this.#loaded[0]) this.#loaded = [stamps, this.#load()];
    } catch {
      // The files are half replaced, so the last valid context stays.
    }
    return this.#loaded[1];
  }

  #stamps(): string {
    return this.#files.flatMap((file) => (file ? statSync(file) : [])).map(({ mtimeMs, size, ino }) => [mtimeMs, size, ino]).join();
  }

  #load(): SecureContext {
    const [ca, cert, key] = this.#files.map((file) => (file ? readFileSync(file) : undefined));
    // Node.js would accept any content, and then trust no server.
    if (ca && !/-----END [\w ]*CERTIFICATE-----/.test(ca.toString())) throw new TypeError("the file in KVASIR_CA has no certificate");
    // It would also skip a damaged certificate and all after it, as in a file that is half written.
    for (const pem of `${ca}\n${cert}`.match(/^-----BEGIN CERTIFICATE-----[^-]*.*/gm) ?? []) new X509Certificate(pem);
    return createSecureContext({ ca, cert, key });
  }
}

interface Connection {
  dispatcher: Client;
  tls: SecureContext;
  opened: number;
}

export class Pool implements Transport {
  /** A reset replaces a node's list, so that the connections in use do not return to it. */
  readonly #idle = new Map<string, Connection[]>();

  constructor(private readonly tls: Tls, private readonly connectTimeoutMs: number) {}

  async send(node: string, target: string, request: Outgoing): Promise<Incoming> {
    const idle = this.#idle.get(node) ?? [];
    this.#idle.set(node, idle);
    const connection = this.#take(node, idle);
    let response: Incoming | undefined;
    try {
      const init = { ...request, dispatcher: connection.dispatcher } as unknown as RequestInit;
      return (response = await receive((await fetch(node + target, init)) as unknown as Response));
    } finally {
      if (response && this.#idle.get(node) === idle && idle.length < IDLE_MAX) idle.push(connection);
      else void connection.dispatcher.destroy();
    }
  }

  reset(node: string): void {
    for (const { dispatcher } of this.#idle.get(node) ?? []) void dispatcher.destroy();
    this.#idle.delete(node);
  }

  #take(node: string, idle: Connection[]): Connection {
    const [tls, now] = [this.tls.current(), performance.now()];
    for (let connection; (connection = idle.pop()); void connection.dispatcher.destroy()) {
      if (connection.tls === tls && now - connection.opened < AGE_MAX_MS) return connection;
    }
    const connect = { secureContext: tls, timeout: this.connectTimeoutMs };
    return { dispatcher: new Client(new URL(node).origin, { connect }), tls, opened: now };
  }
}
