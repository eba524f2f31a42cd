// Defines the `Fastpaca` client. It inherits the methods that wrap HTTP routes from `Endpoints`, and adds
// `conversation`, which returns a `Chat` handle for one conversation, and `work`, which answers due conversations.

import { Chat, ChatOptions } from "./chat.js";
import type { Id } from "./data/ids.js";
import { Endpoints } from "./endpoints.js";
import { randomId } from "./http/transport.js";
import { Worker, WorkHandler, WorkOptions } from "./work.js";

/** A client for one server or cluster. It retries failed requests, and fails over between nodes. */
export class Fastpaca extends Endpoints {
  /** Returns a handle for one conversation, without sending a request. The first append creates the conversation. */
  conversation(id: Id, options: ChatOptions = {}): Chat {
    return new Chat(this, id, options);
  }

  /**
   * Calls `handler` for each conversation whose reply is due, as after an append with `due` or a worker's crash. It
   * runs until `signal` is aborted or the client is closed, and resolves once the running turns have ended.
   *
   * The handler receives the listed conversation, and calls `reply`, or `turn` with the trigger `reply-to-queue`. Its
   * errors are logged. If it begins no reply, the turn loses an attempt.
   *
   * Several workers may call their handlers for one turn, but only one can begin the reply. The others get an error,
   * which `work` ignores. Each `reply` of a handler, and each `append` before or between its replies, has
   * `if_transcript` by default, so a stop or another worker ends the handler in the same way.
   *
   * ```ts
   * await fp.work(async ({ id }) => {
   *   const { request, save } = await turn(fp, { id, trigger: "reply-to-queue" }, { model });
   *   save(() => toUIMessageStream(streamText({ model, ...request })));
   * });
   * ```
   */
  async work(handler: WorkHandler, options: WorkOptions = {}): Promise<void> {
    const worker = new Worker(this.http, handler, options);
    if (options.signal?.aborted) return;
    options.signal?.addEventListener("abort", worker.stop);
    this.onClose.add(worker.stop);
    const running = worker.run().finally(() => {
      options.signal?.removeEventListener("abort", worker.stop);
      this.onClose.delete(worker.stop);
    });
    this.track(`work ${randomId()}`, running);
    return running;
  }
}
