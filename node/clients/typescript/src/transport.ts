// How a request reaches a node.

export interface Outgoing {
  method: string;
  headers: Headers;
  body?: BodyInit;
  signal: AbortSignal;
  redirect: "manual";
}

export interface Incoming {
  status: number;
  headers: Headers;
  body: Uint8Array;
}

export interface Transport {
  send(node: string, target: string, request: Outgoing): Promise<Incoming>;
  /** Makes later requests to this node use new connections. */
  reset(node: string): void;
}

/** The key of the client option that only `fromEnv` sets. */
export const TRANSPORT = Symbol("transport");

export async function receive(response: Response): Promise<Incoming> {
  return { status: response.status, headers: response.headers, body: new Uint8Array(await response.arrayBuffer()) };
}

/** The connections of a `fetch` are out of reach. Outside browsers, a request can at least close its own. */
export class FetchTransport implements Transport {
  /** The nodes whose last connection has stayed open, and whether it should be closed. */
  readonly #open = new Map<string, boolean>();

  constructor(private readonly custom?: typeof fetch) {}

  async send(node: string, target: string, request: Outgoing): Promise<Incoming> {
    const [send, closes] = [this.custom ?? fetch, this.#open.get(node)];
    this.#open.delete(node);
    if (closes) request.headers.set("connection", "close");
    const response = await receive(await send(node + target, request));
    if (!closes && !this.#open.has(node)) this.#open.set(node, false);
    return response;
  }

  reset(node: string): void {
    if (this.#open.has(node)) this.#open.set(node, true);
  }
}
