// Base64, with the much faster Buffer where there is one.

const hasBuffer = typeof Buffer !== "undefined";
/** A multiple of 3, and few enough to be the arguments of a call. */
const CHUNK_BYTES = 3 * 4096;

export function toBase64(bytes: Uint8Array): string {
  if (hasBuffer) return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
  let text = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) text += btoa(Reflect.apply(String.fromCharCode, null, bytes.subarray(at, at + CHUNK_BYTES)));
  return text;
}

export function fromBase64(text: string): Uint8Array {
  if (hasBuffer) return new Uint8Array(Buffer.from(text, "base64"));
  const letters = atob(text);
  const bytes = new Uint8Array(letters.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = letters.charCodeAt(at);
  return bytes;
}
