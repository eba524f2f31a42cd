// Encodes, copies, compares and hashes JSON. Encoding converts bytes to base64, and replaces unpaired surrogates, which
// the server rejects. `slice` leaves an unpaired surrogate when it cuts through an emoji.

const REPLACEMENT = "\ufffd";
/**
 * Matches an unpaired surrogate in JSON, since `JSON.stringify` escapes only unpaired ones. Also matches an escaped
 * backslash, so that its second character is not mistaken for the start of an escape.
 */
const ESCAPED_SURROGATE = /\\\\|\\ud[89a-f][0-9a-f]{2}/g;
/** The names of the fields in which providers stream pieces of text. "" stands for a chunk that is a plain string. */
const DELTAS = new Set([
  "",
  "delta",
  "text",
  "content",
  "thinking",
  "reasoning_content",
  "arguments",
  "partial_json",
  "inputTextDelta",
]);

export function encode(value: unknown, mend = (_name: string, text: string) => text): string {
  const json = JSON.stringify(value, function (name, converted) {
    // Test the original value, because `converted` is already the result of a Buffer's `toJSON`.
    if (this[name] instanceof Uint8Array) return base64(this[name]);
    return typeof converted === "string" ? mend(name, converted) : converted;
  });
  if (json === undefined) throw new TypeError(`${typeof value} is not JSON`);
  return json.includes("\\ud")
    ? json.replace(ESCAPED_SURROGATE, (escape) => (escape === "\\\\" ? escape : REPLACEMENT))
    : json;
}

/** Parses a string as JSON. Returns `undefined` if the string is not valid JSON. */
export function parsed(json: string): unknown {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

/**
 * Returns a function that encodes the chunks of one stream as JSON. If a surrogate pair is split between two text
 * deltas, the function moves the whole character into the second delta.
 */
export function chunkEncoder(): (chunk: unknown) => string {
  const halves = new Map<string, string>();
  const mend = (name: string, piece: string) => {
    if (!DELTAS.has(name) || piece === "") return piece;
    const text = /^[\udc00-\udfff]/.test(piece) ? (halves.get(name) ?? "") + piece : piece;
    const isCut = /[\ud800-\udbff]/.test(text.slice(-1));
    halves.set(name, isCut ? text.slice(-1) : "");
    return isCut ? text.slice(0, -1) : text;
  };
  return (chunk) => encode(chunk, mend);
}

/**
 * Returns a short hash of a value, ignoring the fields `cache_control` and `providerOptions`, which hold cache
 * breakpoints. Avoids `crypto.subtle`, which is available only on pages with HTTPS.
 */
export function digest(value: unknown): string {
  const text = JSON.stringify(value, (name, each) =>
    ["cache_control", "providerOptions"].includes(name) ? undefined : each,
  );
  const hash = (factor: number) => {
    let state = 0x811c9dc5;
    for (let at = 0; at < text.length; at++) state = Math.imul(state ^ (state >>> 15) ^ text.charCodeAt(at), factor);
    return (state >>> 0).toString(36);
  };
  return `${hash(0x01000193)}-${hash(0x5bd1e995)}`;
}

/**
 * Deeply copies arrays and plain objects. The copy shares its strings with the original, so copying and `isEqual` are
 * much faster than serialising to JSON.
 */
export function copy<T>(value: T): T {
  if (Array.isArray(value)) return value.map(copy) as T;
  if (!isPlain(value)) return value;
  const copied = { ...value } as Record<string, unknown>;
  for (const name in copied) if (typeof copied[name] === "object") copied[name] = copy(copied[name]);
  return copied as T;
}

export function isEqual(a: any, b: any): boolean {
  if (a === b) return true;
  if (Array.isArray(a)) return Array.isArray(b) && a.length === b.length && a.every((each, at) => isEqual(each, b[at]));
  if (!isPlain(a) || !isPlain(b)) return JSON.stringify(a) === JSON.stringify(b);
  for (const name in a) if (!isEqual(a[name], b[name])) return false;
  for (const name in b) if (a[name] === undefined && b[name] !== undefined) return false;
  return true;
}

/**
 * Whether a value is a plain object. Comparing prototypes would fail, because a framework may run the application in a
 * different realm from `fetch`.
 */
function isPlain(value: any): boolean {
  return (
    value?.constructor?.name === "Object" ||
    (typeof value === "object" && value !== null && Object.hasOwn(value, "constructor"))
  );
}

export function base64(bytes: Uint8Array): string {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(binary);
}
