// Builds the request for a list of conversations, and watches such a list with long polls.

import { encode } from "./data/json.js";
import { rejectUnknown } from "./data/options.js";
import { isOwnedBy, metadataOf } from "./http/owner.js";
import { confirmed, Http, isRefused, queryString, RESPONSE_MAX_MS, sleep } from "./http/transport.js";
import type { ConversationPage, ListOptions, Metadata, SearchOptions } from "./types.js";

/**
 * The default duration of a long poll. It is below the 60 seconds after which many proxies close a silent connection.
 */
export const WAIT_SECONDS = 55;
/** How long a response may be overdue after a long poll's wait has ended, before the node counts as failed. */
const LATE_MAX_MS = 10_000;
/**
 * The shortest time between the starts of two successful long polls, so that a busy list is not read after every
 * message.
 */
const REQUEST_INTERVAL_MS = 500;
/** The time between two requests when long polls are unavailable, as during an outage. */
const POLL_INTERVAL_MS = 5_000;
const FILTERS = ["owned_by", "metadata", "metadata_contains", "not_metadata", "prefix", "status", "queue"];
const LIST_OPTIONS = [...FILTERS, "q", "q_in", "q_versions", "order", "limit", "cursor", "wait", "consistency"];
/** A page may pass the options of its watch when it loads further pages. */
const WATCH_OPTIONS = ["signal", "onConnection"];

/** The options of `watchConversations`. You must filter by `queue`, or by a `metadata` key that the server indexes. */
export interface WatchConversationsOptions extends Omit<ListOptions, keyof SearchOptions | "cursor" | "max_results"> {
  /** Sorts by the last change (`updated`, the default) or by creation, newest first, or by ID. */
  order?: ListOptions["order"];
  /** The maximum number of conversations on the page, up to 1,000. The default is 100. */
  limit?: number | undefined;
  /** How many seconds each request waits for a change, up to 60. Keep it below your proxy's timeout. The default is 55. */
  wait?: number | undefined;
  /** Aborting this signal ends the iteration. By default, the iteration continues until you leave the loop. */
  signal?: AbortSignal | undefined;
  /**
   * Called with `false` when a request fails and will be retried, and with `true` when the list is current again. With
   * this callback, even the first page is retried indefinitely, as a page needs. By default, the watch throws if it
   * cannot read its first page, so that you notice a wrong URL.
   */
  onConnection?: ((isConnected: boolean) => void) | undefined;
}

export function listingPath(options: Omit<ListOptions, "max_results"> & { wait?: number }): string {
  rejectUnknown(options, [...LIST_OPTIONS, ...WATCH_OPTIONS]);
  const { owned_by, metadata = {}, metadata_contains = {}, not_metadata = {}, ...query } = options;
  const owner = Object.entries(ownerOf(options)).map(([key, value]) => [
    key,
    typeof value === "string" ? value : encode(value),
  ]);
  if (query.prefix === null) throw new TypeError("`prefix` must be a string, not null");
  const filters = [
    prefixed("metadata.", Object.fromEntries(owner)),
    prefixed("metadata.", metadata),
    prefixed("metadata.", metadata_contains),
    prefixed("not.metadata.", not_metadata),
  ];
  return `/v1/conversations${queryString(query, ...filters)}`;
}

function ownerOf(options: Pick<ListOptions, "owned_by">): Metadata {
  return "owned_by" in options ? metadataOf("owned_by", options.owned_by) : {};
}

/** Compares owners as a handle does. The server's filter is wider: for example, it takes "42" for 42. */
export function onlyOwned(page: ConversationPage, options: Pick<ListOptions, "owned_by">): ConversationPage {
  const owner = ownerOf(options);
  return { ...page, conversations: page.conversations.filter((listed) => isOwnedBy(owner, listed)) };
}

/**
 * Converts a metadata filter to query parameters, by adding `prefix` to each key. Throws for an `undefined` value,
 * because the query would omit that filter and list every user's conversations.
 */
function prefixed(prefix: string, filter: object): object {
  const parameters = Object.entries(filter).map(([key, value]) => {
    if ([value].flat().includes(undefined)) throw new TypeError(`the filter for the metadata "${key}" is undefined`);
    return [prefix + key, value];
  });
  return Object.fromEntries(parameters);
}

export async function* watchConversations(
  http: Http,
  { order = "updated", wait = WAIT_SECONDS, signal, onConnection, ...filters }: WatchConversationsOptions,
): AsyncGenerator<ConversationPage> {
  let etag: string | null = null;
  let shown: string | undefined;
  let failures = 0;
  let isAtLimit = false;
  let isConnected: boolean | undefined;
  const report = (is: boolean) => {
    if (is !== isConnected) onConnection?.(is);
    isConnected = is;
  };
  while (!signal?.aborted) {
    // Poll without waiting if the node rejected the last request because of a limit. A node that accepts no more long
    // polls still serves ordinary list requests.
    const waitSeconds = isAtLimit ? 0 : wait;
    const path = listingPath({ ...filters, order, wait: waitSeconds });
    const { node } = http;
    const startedAt = performance.now();
    let page: ConversationPage | undefined;
    try {
      ({ page, etag } = await readIfChanged(http, path, etag, waitSeconds, signal));
      isAtLimit = false;
    } catch (error) {
      if (signal?.aborted) return;
      failures++;
      isAtLimit = isRefused(error, "too_many_streams", "rate_limited");
      // Limit the attempts only while the caller could not otherwise learn of a wrong URL.
      const givesUp = shown === undefined && !onConnection && failures === http.attemptsMax;
      if (givesUp || !http.mayRetry(error)) throw error;
      if (!isAtLimit) {
        report(false);
        // Make the next request an ordinary read, so that its response shows at once that the connection is back.
        etag = null;
      }
      await sleep(http.failOver(node, failures, error), signal);
      continue;
    }
    failures = 0;
    report(true);
    page &&= onlyOwned(page, filters);
    if (page && contentOf(page) !== shown) {
      shown = contentOf(page);
      yield page;
    }
    const intervalMs = etag !== null && waitSeconds > 0 ? REQUEST_INTERVAL_MS : POLL_INTERVAL_MS;
    await sleep(Math.max(0, startedAt + intervalMs - performance.now()), signal);
  }
}

/** Requests the list once, without retries. Returns no page if the list's ETag is unchanged after `waitSeconds`. */
export async function readIfChanged(
  http: Http,
  path: string,
  etag: string | null,
  waitSeconds: number,
  signal: AbortSignal | undefined,
): Promise<{ page?: ConversationPage; etag: string | null }> {
  const url = http.urls[http.node];
  const attempt = new AbortController();
  const limitMs = etag === null ? RESPONSE_MAX_MS : 1000 * waitSeconds + LATE_MAX_MS;
  const timer = setTimeout(() => attempt.abort(new Error(`${url} did not respond in time`)), limitMs);
  const abort = () => attempt.abort();
  signal?.addEventListener("abort", abort);
  try {
    const response = await http.open(path, {
      headers: etag === null ? {} : { "if-none-match": etag },
      signal: attempt.signal,
    });
    if (response.status === 304) return { etag };
    return { page: await confirmed("GET", url, path, response), etag: response.headers.get("etag") };
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/** Serialises a page for comparison. Leaves out the cursor, which differs in each response to a browser token. */
function contentOf({ conversations, next_cursor }: ConversationPage): string {
  return JSON.stringify([conversations, next_cursor !== null]);
}
