// The two data parts that only the hook and the routes see. Neither is ever stored or shown.

/** The only part of a posted message that stands for its stored copy. See `tail.ts`. */
export const STORED_PART = "data-fastpaca-stored";

/** In a resumed stream, this chunk has the token of the request that has begun the reply. See `tools.ts`. */
export const REQUESTER_CHUNK = "data-fastpaca-requester";
