// The fast path for the usual turn, in which a new user message follows the reply that this process wrote last. The
// message is appended without any read, on condition that the chat's version is unchanged. `Store` handles all other
// turns.

import type { Fastpaca } from "../client.js";
import { digest } from "../data/json.js";
import { Refused, wasResent } from "../http/transport.js";
import type { Outcome } from "../types.js";
import { newUserMessage } from "./message.js";
import { checkLinks, isMessage, messagesOf, Stored, StoreOptions, TurnBody } from "./store.js";

export class Shortcut {
  /** If `take` has returned `undefined` although the message may be stored, a version of the chat that has it. */
  mayBeStoredAt?: number;

  constructor(
    private readonly client: Fastpaca,
    private readonly body: TurnBody,
    private readonly options: StoreOptions,
  ) {}

  /**
   * Appends the new user message without reading the chat first. Returns `undefined` if that is not possible, for
   * example because the chat has changed since this process wrote its last reply.
   */
  async take(): Promise<Stored | undefined> {
    const {
      client,
      body,
      options: { create, rewind, estimator },
    } = this;
    const { end, wasOvertaken } = client.recent.get(body.id);
    // Skip the fast path (appending without reading the chat first) if another process has recently written to this
    // chat, and the body contains only the new message, so it does not show which reply came last.
    if (body.message && wasOvertaken) return undefined;
    const sent = messagesOf(body);
    const last = sent.at(-1);
    if (end?.settings !== JSON.stringify(create) || !isMessage(last) || last.role !== "user") return undefined;
    if ((body.trigger ?? "submit-message") !== "submit-message" || body.messageId === last.id) return undefined;
    if (body.seen !== undefined && !(Array.isArray(body.seen) && body.seen.includes(end.replyId))) return undefined;
    if (!body.message && (sent.at(-2)?.id !== end.replyId || (rewind && end.page !== digest(this.ids.slice(0, -1)))))
      return undefined;

    const message = newUserMessage(last, this.options);
    checkLinks([message], body.id);
    try {
      const { version, seq, deduped } = await client.append(body.id, message, {
        format: "ai-sdk",
        if_version: end.version,
        estimator,
      });
      if (!deduped) return { version, seq, message };
      this.mayBeStoredAt = version;
      return undefined;
    } catch (error) {
      if (!(error instanceof Refused && [404, 409].includes(error.status))) throw error;
      // If a clear came before the first attempt, this is the first version of the new chat, so the turn goes on.
      if (wasResent(error)) this.mayBeStoredAt = end.version + 1;
      return undefined;
    }
  }

  /**
   * Caches the chat's version and the ID of its last reply, so that the next turn can append its message without
   * reading the chat first. Does so only if the reply responded to a user message and completed, and nothing else
   * changed the chat meanwhile.
   *
   * @param replyId Absent if the reply has tool calls without results. Nothing is cached then, because the next request
   *   may contain the results, which only `Store` can save.
   */
  remember(stored: Stored, { status, version }: Outcome, replyId?: string): void {
    const {
      client,
      body,
      options: { create, rewind },
    } = this;
    const isOnlyChange = status === "completed" && version === stored.version + 1;
    if (replyId === undefined || !isOnlyChange || messagesOf(body).at(-1)?.role !== "user") return;
    // With `rewind`, also remember a digest of the page's message IDs, so that the next turn can tell whether the page
    // deleted any.
    const page = rewind && !body.message ? digest([...this.ids, replyId]) : undefined;
    client.recent.update(body.id, { end: { version, replyId, settings: JSON.stringify(create), page } });
  }

  private get ids(): (string | undefined)[] {
    return messagesOf(this.body).map((message) => message?.id);
  }
}
