// Avoids downloading messages that the page already has. The page divides its last load into blocks, and sends a digest
// of each. The route omits every block that also occurs in the new load, and the page reinserts its own copy.
//
// Only results of the application's `load` are compared. So rewinds, redactions and restores need no special handling,
// and the page always ends up with exactly what `load` returned.

/** A result of `history` or `branches`. */
interface Load {
  messages: any[];
  details?: Record<string, unknown>;
  cursor?: number;
}

/** An omitted block: `count` messages from position `from` of the old load belong at position `at` of the new one. */
export type Kept = [at: number, from: number, count: number];

/** How many characters of its first message's digest a block carries, so that the route can find its start quickly. */
const HEAD_LENGTH = 3;

/** The digests of messages. Hashing a large message is slow, and the page reuses its message objects between loads. */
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

/** Removes the blocks that the page has offered from a new load. Runs on the route. */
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

/** Rebuilds the whole load from the result of `omitOffered` and the page's old load. Runs on the page. */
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

/** Returns a 52-bit hash. It is not cryptographic, because `crypto.subtle` is unavailable on pages without HTTPS. */
function digestOf(value: unknown): string {
  const text = JSON.stringify(value);
  let [high, low] = [0x811c9dc5, 0x9e3779b9];
  for (let at = 0; at < text.length; at++) {
    high = Math.imul(high ^ text.charCodeAt(at), 0x01000193);
    low = Math.imul(low ^ (low >>> 15) ^ text.charCodeAt(at), 0x2c1b3c6d);
  }
  return ((high >>> 0) * 2 ** 20 + (low >>> 12)).toString(36);
}
