// The internal markers that the hook and the routes exchange. None of them is ever stored or shown.

/** The part type that marks a posted message as a placeholder for the stored message with its ID. See `tail.ts`. */
export const STORED_PART = "data-fastpaca-stored";

/**
 * The type of the chunk in which a stream reports the random token of the request that began the reply. In a resumed
 * stream, a tab recognises its own replies by this token: see `ownership.ts`. In the response to a message, the chunk
 * shows that the route has called `turn`, so the message is stored.
 */
export const REQUESTER_CHUNK = "data-fastpaca-requester";

/**
 * Returns the entry of a body's `seen` which says that the page knows a user message to be stored. If the log lacks
 * that message, the chat was erased, and `turn` must not store the message again. This is not a field of the body,
 * because a route's schema would drop or reject a field that it does not know.
 */
export function seenAsStored(messageId: string): string {
  return `fastpaca-stored:${messageId}`;
}
