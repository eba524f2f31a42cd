// Avoids downloading messages that the page has already loaded. A *load* is one result of `history` or `branches`. The
// page divides its last load into blocks of messages, and sends a digest of each block. The route omits every block
// that also occurs in the new load, and the page reinserts its own copy.
//
// Only results of the application's `load` are compared. So rewinds, redactions and restores need no special handling,
// and the page always ends up with exactly what `load` returned.

/** A result of `history` or `branches`. */
interface Load {
  messages: any[];
  details?: Record<string, unknown>;
  cursor?: number;
}

/**
 * A block of unchanged messages that the route omitted from a response. The page copies `count` messages from position
 * `from` of its previously loaded list to position `at` of the new list.
 */
export type Kept = [at: number, from: number, count: number];

/**
 * How many characters of the digest of a block's first message the page sends with each block of messages. The route
 * uses these characters to find where the block may start, without hashing a whole block at every position.
 */
const HEAD_LENGTH = 3;

/** Caches each message's digest. Hashing a large message is slow, and the page reuses message objects between polls. */
const cache = new WeakMap<object, string>();

/**
 * Encodes the page's loaded messages as a list of block digests. Blocks are shortest where changes are likely: at the
 * end of the list, and also at its start if older messages exist. From there, each block doubles in length.
 *
 * @param shown How many loaded messages the page still shows. An edit or a regenerate has removed the rest.
 */
export function offer(load: Load, shown: number): string {
  const digests = digestsOf(load);
  const bounds = new Set([0, shown - 1, shown, digests.length]);
  for (let length = 1; length < digests.length; length *= 2) {
    bounds.add(digests.length - length);
    if (load.cursor !== undefined) bounds.add(length);
  }
  const sorted = [...bounds].filter((at) => at >= 0).sort((a, b) => a - b);
  const blocks = sorted.slice(1).map((end, at) => digests.slice(sorted[at], end));
  return blocks.map((block) => [block.length, block[0].slice(-HEAD_LENGTH), digestOf(block)].join("-")).join(".");
}

/**
 * Removes from a freshly loaded chat the blocks of messages that the page has already downloaded. `offered` lists the
 * digests of the page's blocks. Runs on the route.
 */
export function omitOffered<Stored extends Load>(load: Stored, offered: string): { stored: Stored; kept?: Kept[] } {
  if (!offered) return { stored: load };
  const digests = digestsOf(load);
  const blocks = blocksOf(offered);
  const kept: Kept[] = [];
  const messages: unknown[] = [];
  const details = { ...load.details };
  for (let at = 0; at < digests.length;) {
    const block = blocks.find(
      ({ count, head, digest }) => digests[at].endsWith(head) && digestOf(digests.slice(at, at + count)) === digest,
    );
    if (block === undefined) {
      messages.push(load.messages[at++]);
      continue;
    }
    for (const { id } of load.messages.slice(at, at + block.count)) delete details[id];
    kept.push([at, block.from, block.count]);
    at += block.count;
  }
  return { stored: { ...load, messages, ...(load.details && { details }) }, kept };
}

/**
 * Rebuilds the complete chat on the page. Takes the route's response, `rest`, and reinserts the omitted blocks of
 * messages, `kept`, from the page's previous copy of the chat, `offered`.
 */
export function join<Stored extends Load>(rest: Stored, kept: Kept[], offered: Load): Stored {
  let { messages } = rest;
  const details = { ...rest.details };
  for (const [at, from, count] of kept) {
    const block = offered.messages.slice(from, from + count);
    messages = messages.slice(0, at).concat(block, messages.slice(at));
    for (const { id } of block) if (offered.details?.[id]) details[id] = offered.details[id];
  }
  return { ...rest, messages, ...(rest.details && { details }) };
}

function blocksOf(offered: string): { from: number; count: number; head: string; digest: string }[] {
  const blocks = [];
  let from = 0;
  for (const [, count, head, digest] of offered.matchAll(/([1-9]\d*)-(\w+)-(\w+)/g)) {
    blocks.push({ from, count: Number(count), head, digest });
    from += Number(count);
  }
  return blocks;
}

function digestsOf({ messages, details }: Load): string[] {
  return messages.map((message) => {
    if (!cache.has(message)) cache.set(message, digestOf(message));
    return digestOf([cache.get(message), details?.[message.id]]);
  });
}

/**
 * Returns a 52-bit hash of the value's JSON. The hash is not cryptographic, because `crypto.subtle` is unavailable on
 * pages without HTTPS.
 */
function digestOf(value: unknown): string {
  const text = JSON.stringify(value);
  let [high, low] = [0x811c9dc5, 0x9e3779b9];
  for (let at = 0; at < text.length; at++) {
    high = Math.imul(high ^ text.charCodeAt(at), 0x01000193);
    low = Math.imul(low ^ (low >>> 15) ^ text.charCodeAt(at), 0x2c1b3c6d);
  }
  return ((high >>> 0) * 2 ** 20 + (low >>> 12)).toString(36);
}
