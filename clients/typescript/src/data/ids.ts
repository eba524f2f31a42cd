// Converts the application's IDs to strings. Rejects missing values, because all users would otherwise share one
// conversation with an ID such as "undefined".

/**
 * A conversation's ID, which is converted to a string. Other database keys, such as an `ObjectId`, work too at runtime.
 */
export type Id = string | number | bigint;

export function conversationId(id: unknown): string {
  if (isMissing(id))
    throw new TypeError(`a conversation ID must be a string or a number, not ${String(id).slice(0, 80)}`);
  return String(id);
}

/**
 * Whether a value cannot be meant as an ID, such as `null`, NaN, an uncalled function, a promise, or another object
 * without its own `toString`.
 */
export function isMissing(value: unknown): boolean {
  if (typeof value === "object") return value === null || String(value).startsWith("[object ");
  return !["string", "number", "bigint"].includes(typeof value) || Number.isNaN(value);
}
