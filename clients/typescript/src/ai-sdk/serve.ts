// The route behind `useStoredChat` for all that carries no user message: catching up, resuming and stopping.

import type { Fastpaca } from "../client.js";
import { isRefused, path, Refused } from "../http/transport.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { messagesOf } from "../react/merge.js";
import type { EventPage } from "../types.js";
import type { Branches } from "./branches.js";
import { History, history, resume, stateOf } from "./page.js";

/** How many of a page's newest messages are looked up in the log. */
const LOOKUPS_MAX = 100;

/** A chat as a page loads it. */
export type Loaded<Message> = History<Message> | Branches<Message>;

export interface ServeOptions extends OwnerOptions {
  /** Reads the chat in the same way as for the page's `stored`. By default, `history`. */
  load?: ((client: Fastpaca, id: string) => Promise<Loaded<unknown>>) | undefined;
}

/** What a page needs to catch up. */
export interface Update<Message, Stored> {
  /** Absent if the page's version is current. */
  stored?: Stored;
  /** The IDs of the page's messages that were stored, and have left the transcript before the page could load them. */
  gone?: string[];
  queued: { queued: number; message: Message }[];
  due?: boolean;
  replying: boolean;
}

/** Responds to the `GET` and `DELETE` requests of `useStoredChat`. Pass `owned_by`, or check the owner first. */
export async function serveChat(
  client: Fastpaca,
  id: string,
  request: Request,
  { load = history, ...rest }: ServeOptions = {},
): Promise<Response> {
  client = owned(client, id, rest);
  const query = new URL(request.url).searchParams;
  const version = query.get("version");
  try {
    if (request.method === "DELETE") {
      const outcomes = await client.conversation(id).stop().catch(ifAbsent([]));
      return Response.json({ stopped: outcomes.length });
    }
    if (query.has("last")) return await resume(client, id, version, query.get("last"));
    const { version: current, ...queue } = await stateOf(client, id).catch(ifAbsent({ version: 0, queued: [] }));
    const stored = version === String(current) ? undefined : await load(client, id);
    const gone = stored && (await goneOf(client, id, query.getAll("unloaded"), stored));
    // Read last, so that the page never resumes a reply that `stored` contains.
    const { replies } = await client.http
      .json<{ replies: unknown[] }>("GET", path(id, "/replies"))
      .catch(ifAbsent({ replies: [] }));
    const update: Update<unknown, Loaded<unknown>> = { stored, gone, ...queue, replying: replies.length > 0 };
    return Response.json(update, { headers: { "cache-control": "no-store" } });
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return new Response(error.code, { status: error.status });
  }
}

/** Only the log tells a message that was redacted or removed from one whose request never arrived. */
async function goneOf(client: Fastpaca, id: string, unloaded: string[], stored: Loaded<any>): Promise<string[]> {
  const loaded = new Set(messagesOf(stored).map((message) => message.id));
  const gone: string[] = [];
  for (const messageId of unloaded.filter((each) => !loaded.has(each)).slice(-LOOKUPS_MAX)) {
    const { events } = await client.http
      .json<EventPage>("GET", path(id, "/events", { id: messageId, media: "link" }))
      .catch(ifAbsent({ events: [] }));
    if (events.some(({ erased, taken_back }) => erased || taken_back)) gone.push(messageId);
  }
  return gone;
}

/** A chat exists only from its first message on. */
function ifAbsent<T>(value: T): (error: unknown) => T {
  return (error) => {
    if (isRefused(error, "not_found")) return value;
    throw error;
  };
}
