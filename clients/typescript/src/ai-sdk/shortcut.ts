// The usual turn: a new user message follows the reply that this process wrote last. It is appended without reading
// anything first, on the condition that the conversation has not changed since. Every other turn is left to `Store`.

import type { Fastpaca } from "../client.js";
import { digest } from "../data/json.js";
import { Refused } from "../http/transport.js";
import type { Outcome } from "../types.js";
import { newUserMessage } from "./message.js";
import { checkLinks, isMessage, messagesOf, Stored, StoreOptions, TurnBody } from "./store.js";

export class Shortcut {
  constructor(
    private readonly client: Fastpaca,
    private readonly body: TurnBody,
    private readonly options: StoreOptions,
  ) {}

  /** `undefined` if this is not such a turn. */
  async take(): Promise<Stored | undefined> {
    const {
      client,
      body,
      options: { create, rewind, estimator },
    } = this;
    const { end, wasOvertaken } = client.recent.get(body.id);
    // Unlike a list, one message does not show whether another process has replied since.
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
      return deduped ? undefined : { version, seq, message };
    } catch (error) {
      if (error instanceof Refused && [404, 409].includes(error.status)) return undefined;
      throw error;
    }
  }

  /** `replyId` is absent if the reply has open calls, for which the page's next request may have results. */
  remember(stored: Stored, { status, version }: Outcome, replyId?: string): void {
    const {
      client,
      body,
      options: { create, rewind },
    } = this;
    const isOnlyChange = status === "completed" && version === stored.version + 1;
    if (replyId === undefined || !isOnlyChange || messagesOf(body).at(-1)?.role !== "user") return;
    // With `rewind`, the log has what the page has, so the same IDs mean that it has deleted nothing since.
    const page = rewind && !body.message ? digest([...this.ids, replyId]) : undefined;
    client.recent.update(body.id, { end: { version, replyId, settings: JSON.stringify(create), page } });
  }

  private get ids(): (string | undefined)[] {
    return messagesOf(this.body).map((message) => message?.id);
  }
}
