// The types of two internal data parts that the hook and the routes exchange. Neither part is ever stored or shown.

/** The part type that marks a posted message as a placeholder for the stored message with its ID. See `tail.ts`. */
export const STORED_PART = "data-fastpaca-stored";

/**
 * The type of the chunk in which a resumed stream reports the random token of the request that began the reply. A tab
 * recognises its own replies by this token. See `ownership.ts`.
 */
export const REQUESTER_CHUNK = "data-fastpaca-requester";
