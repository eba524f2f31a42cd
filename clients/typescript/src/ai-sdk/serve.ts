// Implements `serveChat`, the route through which `useStoredChat` polls for changes, loads older messages, and resumes
// or stops a reply. `tab/protocol.ts` describes the requests and responses.

import type { Fastpaca } from "../client.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { ifAbsent, path, Refused } from "../http/transport.js";
import { omitOffered } from "../tab/delta.js";
import { callsOf } from "../tab/messages.js";
import { endOf, Loaded, messagesOf, numbersOf, Update } from "../tab/protocol.js";
import type { EventPage, FormattedEvent } from "../types.js";
import type { UIMessage } from "./message.js";
import { history, HistoryOptions, resumeFor, State, stateOf } from "./page.js";

/** The maximum number of message IDs that one poll looks up in the log, to check whether their messages are stored. */
const LOOKUPS_MAX = 100;
const ABSENT: State = { version: 0, queued: [] };

/** Loads the range of the chat's messages that `limit`, `cursor` and `from_seq` select. */
type Read = (range: HistoryOptions) => Promise<Loaded<any>>;

/** The options of `serveChat`. */
export interface ServeOptions extends OwnerOptions {
  /**
   * The function that loads the chat's messages, such as `branches`. The default is `history`. Use the same function
   * that produces the `stored` option of `useStoredChat`. If you wrap `history`, pass `range` on to `history`, or else
   * `loadOlder` fails.
   */
  load?: ((client: Fastpaca, id: string, range: HistoryOptions) => Promise<Loaded<unknown>>) | undefined;
  /**
   * The maximum number of messages that the route returns for a page's first load, and for each `loadOlder`. Ignored
   * with `load: branches`. By default, the whole chat is loaded at once.
   */
  limit?: number | undefined;
  /**
   * Turns on long polling: an idle page's request waits up to this many seconds for a change, so changes appear
   * immediately. By default, polls return at once, which suits hosts that bill by duration.
   */
  wait_seconds?: number | undefined;
}

/**
 * Responds to the `GET` and `DELETE` requests of `useStoredChat`. Pass `owned_by`, or check first that the user owns
 * the chat, because these requests can read its messages and ratings, and stop its replies. A `Refused` error is
 * returned as a response with the error's status, and the error's code as the body.
 */
export async function serveChat(
  client: Fastpaca,
  id: string,
  request: Request,
  { load = history, limit, wait_seconds, ...rest }: ServeOptions = {},
): Promise<Response> {
  client = owned(client, id, rest);
  const query = new URL(request.url).searchParams;
  const json = (body: object) => Response.json(body, { headers: { "cache-control": "no-store" } });
  const read: Read = (range) => load(client, id, { ...(limit !== undefined && { limit }), ...range });
  try {
    if (request.method === "DELETE") {
      const outcomes = await client.conversation(id).stop().catch(ifAbsent([]));
      return json({ stopped: outcomes.length });
    }
    if (query.has("last")) return await resumeFor(client, id, query.get("version"), query.get("last"), request);
    if (query.has("before")) return json({ older: await read({ cursor: Number(query.get("before")) }) });
    if (query.has("streaming")) {
      const replies = await repliesOf(client, id);
      if (replies.replying) return json(replies);
    }
    if (wait_seconds && query.has("wait"))
      await untilChanged(client, id, Number(query.get("version")), wait_seconds, request.signal);
    return json(await updateFor(client, id, query, read, wait_seconds));
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return new Response(error.code, { status: error.status });
  }
}

async function updateFor(
  client: Fastpaca,
  id: string,
  query: URLSearchParams,
  read: Read,
  wait_seconds?: number,
): Promise<Update<unknown, Loaded<unknown>>> {
  const { version, queued, due, isRetried, history } = await stateOf(client, id).catch(ifAbsent(ABSENT));
  // Detect whether the server was restored from a backup since the page loaded the chat, which changes the `history`
  // ID. After a restore, the same version number may refer to different messages. Older pages and servers send no such
  // ID.
  const isRestored = history !== undefined && query.has("history") && query.get("history") !== history;
  const isCurrent = query.get("version") === String(version) && !isRestored;
  const stored = isCurrent ? undefined : await readFrom(Number(query.get("from")), read);
  const changes = stored && {
    ...omitOffered(stored, query.get("have") ?? ""),
    ...(await lookUp(client, id, query.getAll("unloaded"), stored)),
    requester: query.has("have") ? await requesterOf(client, id, stored) : undefined,
    history,
  };
  // Read the running replies only after loading the messages, so that the page never resumes a reply that the loaded
  // messages already contain.
  const replies = await repliesOf(client, id);
  const hasQueue = query.get("queued") === numbersOf(queued) && !isRestored;
  // Offer long polls only if the chat exists, because the server cannot watch a nonexistent chat for changes.
  const mayWait = version > 0;
  return {
    ...changes,
    ...replies,
    due,
    ...(isRetried && { retried: true }),
    ...(!hasQueue && { queued }),
    ...(mayWait && { wait_seconds }),
  };
}

/** Reloads the whole range that the page has loaded, so that the page learns of a change to any of its messages. */
async function readFrom(from_seq: number, read: Read): Promise<Loaded<any>> {
  const stored = from_seq > 0 ? await read({ from_seq, limit: undefined }) : undefined;
  // Load the newest messages instead if the page has loaded none yet, or if its range is now empty, as after a rewind
  // or a restore from a backup.
  return stored?.messages.length ? stored : read({});
}

async function repliesOf(
  client: Fastpaca,
  id: string,
): Promise<Pick<Update<never, never>, "replying" | "progress" | "failed">> {
  type Replies = { replies: { id: string; next: number }[]; last?: { id: string; status: string } };
  const { replies, last } = await client.http
    .json<Replies>("GET", path(id, "/replies"))
    .catch(ifAbsent<Replies>({ replies: [] }));
  // An abandoned reply is no failure if another worker takes its turn. Read the queue after the reply, since the
  // reply may just have been abandoned.
  const isGivenUp = last?.status === "abandoned" && !(await stateOf(client, id).catch(ifAbsent(ABSENT))).isRetried;
  const hasFailed = last?.status === "failed" || (last && isGivenUp);
  if (replies.length === 0) return { replying: false, ...(hasFailed && { failed: last.id }) };
  return { replying: true, progress: replies.map((reply) => `${reply.id}:${reply.next}`).join() };
}

/**
 * Looks up at most `LOOKUPS_MAX` of the page's message IDs that are missing from the loaded chat, to distinguish
 * messages that were stored and then removed from messages that never reached the server.
 */
async function lookUp(
  client: Fastpaca,
  id: string,
  unloaded: string[],
  stored: Loaded<any>,
): Promise<{ arrived: string[]; gone: string[] }> {
  const loaded = new Set(messagesOf(stored).map((message) => message.id));
  const [arrived, gone]: string[][] = [[], []];
  for (const messageId of unloaded.filter((each) => !loaded.has(each)).slice(-LOOKUPS_MAX)) {
    const event = await eventOf(client, id, messageId);
    if (event) arrived.push(messageId);
    if (event?.erased || event?.taken_back) gone.push(messageId);
  }
  return { arrived, gone };
}

/**
 * Reads the token of the request that produced the last reply, which the loaded messages omit. The token decides which
 * tab runs the reply's tools, so it is read only if the reply contains tool calls.
 */
async function requesterOf(client: Fastpaca, id: string, stored: Loaded<any>): Promise<string | undefined> {
  const last = endOf(stored);
  if (!last?.id || callsOf(last).length === 0) return undefined;
  return (await eventOf(client, id, last.id))?.message.metadata?.window?.requester ?? undefined;
}

async function eventOf(
  client: Fastpaca,
  id: string,
  messageId: string,
): Promise<FormattedEvent<UIMessage> | undefined> {
  const { events } = await client.http
    .json<EventPage<FormattedEvent<UIMessage>>>(
      "GET",
      path(id, "/events", { id: messageId, format: "ai-sdk", media: "link" }),
    )
    .catch(ifAbsent({ events: [] }));
  return events[0];
}

/**
 * Waits until the chat changes, a reply is running, `seconds` have passed, or the browser disconnects. Follows the
 * chat's stream, because a long poll for events would miss rewinds, redactions, queued messages and the start of a
 * reply.
 */
async function untilChanged(
  client: Fastpaca,
  id: string,
  version: number,
  seconds: number,
  left: AbortSignal,
): Promise<void> {
  if (left.aborted) return;
  const waiting = new AbortController();
  const end = () => waiting.abort();
  const timer = setTimeout(end, 1000 * seconds);
  left.addEventListener("abort", end);
  try {
    for await (const frame of client.follow(id, version, { replies: true, media: "link", signal: waiting.signal })) {
      const hasReply = frame.type === "replies" && frame.open.length > 0;
      if (frame.version !== version || frame.type === "reset" || hasReply) return;
    }
  } catch (error) {
    // Ignore an error response from the server while waiting. The poll reads the chat next, and handles the error then.
    if (!(error instanceof Refused)) throw error;
  } finally {
    clearTimeout(timer);
  }
}
