// The routes behind `useChat` of the Vercel AI SDK. The SDK is never imported: its streams and messages are JSON.

import type { Chat, ChatOptions } from "./chat.js";
import type { Fastpaca } from "./client.js";
import { isRefused, path, Refused, retry } from "./http.js";
import type { Reply } from "./reply.js";
import type { IfReplying, LogEvent } from "./types.js";
import { areEqual, invalid, UIMessage, userMessage, withResponses } from "./ui-message.js";

/** A route that has not called `save` by then has failed. */
const SAVE_MAX_MS = 120_000;

/** What `useChat` posts. Only the last message is read, so a transport may send just that, as `message`. */
export interface TurnBody {
  id: string;
  messages?: unknown[];
  message?: unknown;
  trigger?: string;
  messageId?: string;
}

export interface TurnOptions extends Omit<ChatOptions, "format"> {
  /** The system prompt. Given to `streamText` instead, it would replace the summaries. */
  instructions?: string;
  /** What a new turn does to a reply that is still being written. The default is `stop`. */
  if_replying?: Exclude<IfReplying, "proceed">;
}

export interface Turn {
  /** Spread this into `streamText`. Its signal is aborted when the reply is stopped. */
  request: { system?: any; messages: any[]; abortSignal: AbortSignal };
  /** Writes the UI message stream to the reply, even if the browser leaves, and returns the stream for it. */
  save<Chunk extends { type: string }>(stream: ReadableStream<Chunk>): ReadableStream<Chunk>;
  /** Resolves when the reply and any summary are stored, and never rejects. For `after` or `waitUntil`. */
  done: Promise<void>;
}

/**
 * Stores the browser's message, begins the reply, and reads the model's request. Check first that the user owns
 * `body.id`. A body that the browser may not send throws `Refused` with a status of 400 or 409.
 */
export async function turn(client: Fastpaca, body: TurnBody, options: TurnOptions = {}): Promise<Turn> {
  const { instructions, if_replying = "stop", ...chatOptions } = options;
  if (typeof body?.id !== "string") throw invalid("the body has no chat id");
  const chat = client.conversation(body.id, { ...chatOptions, format: "ai-sdk" });
  const continued = await store(chat, body, if_replying);

  let provide!: (stream: ReadableStream<any>) => void;
  let fail!: (error: unknown) => void;
  const stream = new Promise<ReadableStream>((resolve, reject) => ([provide, fail] = [resolve, reject]));
  // The reply begins before the window is read, so that no other message can slip in between.
  const reply = await chat.reply(() => stream, { if_replying, continues: continued?.seq });
  const timer = setTimeout(() => fail(new Error("the route did not call `save`")), SAVE_MAX_MS);
  void reply.settled.then(() => clearTimeout(timer));

  const request = await chat.request({ instructions }).catch((error) => {
    fail(error);
    return reply.wait().then(() => Promise.reject(error));
  });
  const messageId = continued?.id ?? reply.id;
  return {
    request: { ...request, abortSignal: reply.signal },
    save(chunks) {
      clearTimeout(timer);
      provide(chunks.pipeThrough(new TransformStream({
        // The browser and the log must agree on the message's ID.
        transform: (chunk, out) => out.enqueue(chunk.type === "start" ? { ...chunk, messageId } : chunk),
      })));
      return forBrowser(reply);
    },
    done: reply.settled.then(async () => void await client.jobs.get(`summary ${chat.id}`)),
  };
}

/** The `messages` for `useChat`, and the version that `resume` needs. */
export async function history<Message = any>(client: Fastpaca, id: string): Promise<{ messages: Message[]; version: number }> {
  // In this order, a reply that ends in between is replayed rather than missed.
  const { version } = await client.get(id).catch((error) => (isRefused(error, "not_found") ? { version: 0 } : Promise.reject(error)));
  const messages = await client.conversation(id, { format: "ai-sdk" }).messages();
  // Like the SDK, keep the words of an error from the browser. `finish_reason` still tells it of the failure.
  for (const { metadata } of messages) if (metadata?.reply?.finish_reason) delete metadata.reply.error;
  return { messages, version };
}

/**
 * The response for `useChat({ resume: true })`: the open reply from its start, or 204. With the version of the
 * page's `history`, also a reply that has ended since.
 */
export async function resume(client: Fastpaca, id: string, afterVersion?: number | string | null): Promise<Response> {
  const url = path(id, "/replies/current/stream", { after_version: afterVersion ?? undefined });
  const { status, body } = await retry(() => client.http.open(url, { headers: { accept: "text/event-stream" } }));
  if (status === 204) return new Response(null, { status });
  const headers = {
    "content-type": "text/event-stream",
    "cache-control": "no-cache",
    "x-accel-buffering": "no",
    "x-vercel-ai-ui-message-stream": "v1",
  };
  return new Response(body, { headers });
}

/** Makes the log end with the browser's last message. Returns that event if the reply continues it. */
async function store(chat: Chat, body: TurnBody, if_replying: "reject" | "stop"): Promise<{ id: string; seq: number } | undefined> {
  const sent = (body.message ?? (Array.isArray(body.messages) ? body.messages.at(-1) : undefined)) as UIMessage | undefined;
  if (typeof sent?.id !== "string" || sent.id === "" || !Array.isArray(sent.parts)) {
    throw invalid("the last message needs an id and parts");
  }
  const known = await find(chat, sent.id);
  if (known && known.message.role !== sent.role) throw invalid("the message's id belongs to another role");
  const regenerates = body.trigger === "regenerate-message";

  if (sent.role === "user") {
    const message = userMessage(sent);
    if (known === undefined) {
      await chat.append([message], { if_replying });
    } else if (!known.erased && !areEqual(known.message, message)) {
      // With `replace` alone, an edit that returns to an earlier text would count as a late retry.
      await chat.append([message], { if_replying, replace: true, rewind_to: known.seq - 1 });
    } else if (regenerates || body.messageId === sent.id) {
      await chat.rewind(known.seq, { if_replying });
    } else {
      throw new Refused(409, "exists", "this message was sent before");
    }
    return undefined;
  }

  if (sent.role !== "assistant" || known === undefined) throw invalid("a new message must have the role user");
  if (regenerates) return void await chat.rewind(known.seq, { if_replying });
  const message = withResponses(known.message, sent);
  if (!areEqual(known.message, message)) {
    return { id: sent.id, seq: (await chat.append([message], { if_replying, replace: true })).seq };
  }
  // Continuing replaces what follows, which a repeated request must not do to later turns.
  for await (const later of chat.events({ from_seq: known.seq + 1, include_taken_back: false })) {
    if (later.role === "user") throw new Refused(409, "exists", "the conversation has moved on from this message");
  }
  return { id: sent.id, seq: known.seq };
}

type Stored = Pick<LogEvent, "seq" | "erased" | "taken_back"> & { message: UIMessage };

async function find(chat: Chat, id: string): Promise<Stored | undefined> {
  try {
    const event: Stored | undefined = (await chat.events({ id, format: "ai-sdk" }).next()).value;
    return event?.taken_back ? undefined : event;
  } catch (error) {
    if (isRefused(error, "not_found")) return undefined;
    throw error;
  }
}

/** Closes only when the reply is in the log, so that the browser's next request finds it there. */
function forBrowser(reply: Reply<unknown>): ReadableStream {
  const chunks = reply[Symbol.asyncIterator]();
  return new ReadableStream({
    async pull(out) {
      const { done, value } = await chunks.next();
      if (!done) return out.enqueue(value);
      if (reply.signal.aborted) out.enqueue({ type: "abort" });
      out.close();
    },
  });
}
