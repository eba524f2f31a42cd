// Implements `queueMessage`: posts a user message that waits on the server until the current turn has ended.

import { convertFileListToFileUIParts, type UIMessage } from "ai";

import type { Context } from "./context.js";
import type { NewMessage } from "./options.js";
import { pause } from "./poll-scheduler.js";
import { jsonWithin } from "./routes.js";
import { SILENCE_MAX_MS } from "./stall-detector.js";
import { uploadMs } from "./stream-request.js";

const UPLOAD_POLL_MS = 50;

export async function partsOf(given: NewMessage): Promise<object[]> {
  if ("parts" in given) return given.parts;
  const { text, files } = given;
  return [...(Array.isArray(files) ? files : await convertFileListToFileUIParts(files)), { type: "text", text }];
}

/**
 * Posts a message to the server's queue. If that fails, moves the message to `unsent` and throws. A chat's first
 * message is sent with `sendMessage` instead.
 */
export async function enqueue<Message extends UIMessage>(context: Context<Message>, message: Message): Promise<void> {
  const { routes, log, outbox, ledger, tab } = context;
  // Send a chat's first message with `sendMessage` instead of queueing it, because `enqueue` cannot create a chat.
  const userMessages = tab.chat.messages.filter(({ role }) => role === "user");
  const hasNotBegun = log.stored.version === 0 && userMessages.length === context.withheld.length;
  if (tab.chat.messages.length === 0 || hasNotBegun) return void tab.chat.sendMessage(message as never);
  outbox.add(message, "queue");
  try {
    // Wait for earlier uploads, so that the messages are stored in order.
    while (context.isUploading) await pause(UPLOAD_POLL_MS);
    context.withhold(context.withheld);
    const { messages } = context.posted([...tab.chat.messages, message]);
    const body = JSON.stringify(await routes.body({ messages, trigger: "queue-message" }));
    const send = (signal: AbortSignal) => routes.post({ body, signal });
    ledger.record({ unanswered: message.id });
    const { queued } = await jsonWithin<{ queued?: number }>(SILENCE_MAX_MS + uploadMs(body), send);
    if (queued !== undefined) {
      log.queued = [...log.queued.filter((other) => other.queued !== queued), { queued, message }];
      if (ledger.pending.unanswered === message.id) ledger.record({ unanswered: undefined });
    }
    outbox.remove(message);
  } catch (error) {
    outbox.release(message);
    throw error;
  } finally {
    log.outdate();
    tab.wake();
  }
}
