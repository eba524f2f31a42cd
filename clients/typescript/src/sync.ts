// Remembers a handle's last sync, so that a long chat sends only what is new.

import { isInstruction } from "./instructions.js";
import { encode } from "./json.js";
import { isFromModel, withMetadata } from "./metadata.js";
import type { Receipts } from "./receipts.js";
import type { Synced, SyncOptions } from "./types.js";

type Send = (messages: readonly object[], base: SyncOptions) => Promise<Synced>;

export class SyncBase {
  /** The leading system messages of the last list, which the server does not store. */
  instructions: object[] = [];
  /** Its other messages, as JSON, since the caller may change its objects. */
  private last?: string[];
  /** The first `count` of them were the transcript at `version`. */
  private base?: { count: number; version: number };

  constructor(private readonly receipts: Receipts) {}

  async sync(list: readonly object[], options: SyncOptions, send: Send): Promise<Synced> {
    if (options.partial) {
      this.forget();
      return this.send(list, 0, {}, send);
    }
    const found = list.findIndex((message) => !isInstruction(message));
    const first = found < 0 ? list.length : found;
    const messages = list.slice(first).map((message) => encode(message));
    const kept = this.last?.every((json, at) => json === messages[at]) ? this.last.length : undefined;
    // With its own base, the caller knows better. A repeated key needs the same body.
    const isOwn = options.base_version !== undefined || options.idempotency_key !== undefined;
    const base = kept !== undefined && !isOwn && !options.rewind ? this.base : undefined;
    const known = base ? first + base.count : 0;
    const added = first + (kept ?? messages.length) - known;
    const synced = await this.send(list.slice(known), added, base ? { base_version: base.version, partial: true } : {}, send);
    // If the list lacks what others have appended, it may gain that later, and only the older base matches it then.
    this.base = isOwn || synced.unseen > 0 || synced.deduped ? base : { count: messages.length, version: synced.version };
    [this.instructions, this.last] = [list.slice(0, first), messages];
    return { ...synced, skipped: synced.skipped.map((at) => known + at) };
  }

  forget(): void {
    this.last = this.base = undefined;
  }

  /** The first reply from the position `added` on answers the handle's last request. */
  private send(list: readonly object[], added: number, base: SyncOptions, send: Send): Promise<Synced> {
    const fresh = list.slice(added);
    return this.receipts.write(fresh.some(isFromModel), (receipt) => send([...list.slice(0, added), ...withMetadata(fresh, { receipt })], base));
  }
}
