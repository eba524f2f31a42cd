// The types of two internal data parts that the hook and the routes exchange. Neither part is ever stored or shown.

/** The part type that marks a posted message as a placeholder for the stored message with its ID. See `tail.ts`. */
export const STORED_PART = "data-fastpaca-stored";

/**
 * The chunk type with which a resumed stream names the token of the request that began the reply. See `ownership.ts`.
 */
export const REQUESTER_CHUNK = "data-fastpaca-requester";
