// Uses the types that openapi-typescript generated.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { paths } from "./api.js";

const client = createClient<paths>({ baseUrl: process.env.KVASIR_URL, headers: { authorization: `Bearer ${process.env.KVASIR_TOKEN}` } });
const [route, path] = ["/v1/kv/{bucket}/{key}", { bucket: "generated", key: "typescript" }] as const;

const headers = { "content-type": "application/octet-stream" };
const written = await client.PUT(route, { params: { path, query: { ttl: "86400" } }, headers, body: "milk", bodySerializer: (body) => body });
assert.equal(written.response.status, 204);
assert.equal((await client.GET(route, { params: { path }, parseAs: "text" })).data, "milk");

const { data } = await client.POST("/v1/batch", { body: [{ op: "get", ...path }, { op: "put", ...path, value: "tea", if_none_match: "*" }] });
assert.ok(data);
assert.deepEqual([data[0].siblings?.[0].value_b64, data[1].status, data[1].etag], ["bWlsaw==", 412, data[0].etag]);
