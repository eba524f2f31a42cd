// Remembers a handle's last sync, so that the next sync uploads only the new messages instead of the whole list.

import { digest, encode } from "./data/json.js";
import { isFromModel, withMetadata } from "./data/metadata.js";
import { isRefused } from "./http/transport.js";
import { isInstruction } from "./model-call/instructions.js";
import type { Receipts } from "./model-call/receipts.js";
import type { Synced, SyncOptions } from "./types.js";

/**
 * Describes the list of the previous sync, so that the next one can send only new messages. You can store it as JSON,
 * and it contains no message text.
 */
export interface Base {
  /** The number of messages in the list, without leading system messages. */
  count: number;
  /** A hash of the list, which shows whether the next list extends it. */
  digest: string;
  /**
   * The list's length, and the conversation's version and fingerprint, when the list was last known to match the
   * transcript. If this field is absent, the next sync uploads the whole list.
   */
  stored?: { count: number; version: number; fingerprint?: string };
}

export interface ChatSyncOptions extends SyncOptions {
  /**
   * The `base` from the result of the previous sync of this list, which lets this sync upload only the new messages,
   * unless you pass `rewind`, `base_version` or `idempotency_key`. Pass it if you create a new `Chat` for each request.
   * By default, a `Chat` uses the result of its own previous sync, and its first sync uploads the whole list.
   */
  base?: Base | undefined;
}

export interface ChatSynced extends Synced {
  /**
   * Describes the synced list. If a different `Chat` object makes the next sync, pass this value as its `base` option,
   * so that only new messages are uploaded.
   */
  base: Base;
}

type Send = (messages: readonly object[], options: SyncOptions) => Promise<Synced>;

export class SyncBase {
  /** The leading system messages of the last list, which the server does not store. */
  instructions: object[] = [];
  private base?: Base;

  constructor(private readonly receipts: Receipts) {}

  async sync(
    list: readonly object[],
    { base: last = this.base, ...options }: ChatSyncOptions,
    send: Send,
  ): Promise<ChatSynced> {
    if (options.partial) {
      this.forget();
      return { ...(await this.send(list, 0, options, send)), base: { count: 0, digest: "" } };
    }
    const found = list.findIndex((message) => !isInstruction(message));
    const first = found < 0 ? list.length : found;
    const messages = list.slice(first).map((message) => encode(message));
    const extended = last && digest(messages.slice(0, last.count)) === last.digest ? last : undefined;
    // Upload the whole list, not only its new messages, if the caller passes `base_version` or `idempotency_key`. In
    // the first case, the caller tracks the previous sync's version itself. In the second, a repeated call must send
    // the same body.
    const isOwn = options.base_version !== undefined || options.idempotency_key !== undefined;
    const stored = isOwn || options.rewind ? undefined : extended?.stored;
    const known = stored ? first + stored.count : 0;
    const added = first + (extended?.count ?? messages.length) - known;
    const partial = stored && { base_version: stored.version, base_fingerprint: stored.fingerprint, partial: true };
    let synced: Synced;
    try {
      synced = await this.send(list.slice(known), added, { fingerprint: !isOwn, ...options, ...partial }, send);
    } catch (error) {
      if (!(stored && isRefused(error, "moved_on") && error.details.unknown_base)) throw error;
      // The server no longer knows the base version, as after a restore from backup. Send the whole list, so that the
      // server either stores the lost messages again or rejects the list.
      return this.sync(list, { ...options, base: extended && { ...extended, stored: undefined } }, send);
    }
    // Choose the base, which is the version against which the server compares the next sync. Keep the old base if other
    // writers have appended messages that the list omits: the application may add those messages later, and the list
    // would then match only the old base. Also keep it after a deduplicated retry, whose response does not report such
    // messages.
    const next =
      isOwn || synced.unseen > 0 || synced.deduped
        ? stored
        : { count: messages.length, version: synced.version, fingerprint: synced.fingerprint };
    this.instructions = list.slice(0, first);
    this.base = { count: messages.length, digest: digest(messages), stored: next };
    return { ...synced, skipped: synced.skipped.map((at) => known + at), base: this.base };
  }

  forget(): void {
    this.base = undefined;
  }

  /**
   * Sends the list to the server. The messages from the index `added` on are new. The first model reply among them is
   * tagged with the receipt that identifies the handle's last model request.
   */
  private send(list: readonly object[], added: number, options: SyncOptions, send: Send): Promise<Synced> {
    const fresh = list.slice(added);
    return this.receipts.write(fresh.some(isFromModel), (receipt) =>
      send([...list.slice(0, added), ...withMetadata(fresh, { receipt })], options),
    );
  }
}
