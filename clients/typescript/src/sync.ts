// Remembers a handle's last sync, so that a long chat sends only what is new.

import { encode } from "./json.js";
import type { Synced, SyncOptions } from "./types.js";

type Send = (messages: readonly object[], base: SyncOptions) => Promise<Synced>;

export class SyncBase {
  /** The messages are kept as JSON, since the caller may change its objects. */
  private last: string[] = [];
  /** The first `count` of them were the transcript at `version`. */
  private base?: { count: number; version: number };

  async sync(list: readonly object[], options: SyncOptions, send: Send): Promise<Synced> {
    // With its own base, the caller's list may be only a part. A repeated key needs the same body.
    if (options.base_version !== undefined || options.idempotency_key !== undefined) {
      this.base = undefined;
      return send(list, {});
    }
    // The server ignores leading instructions, which often change.
    const first = list.findIndex((message) => !["system", "developer"].includes(Object(message).role));
    const messages = list.slice(first < 0 ? list.length : first).map((message) => encode(message));
    const base = !options.rewind && this.last.every((json, at) => json === messages[at]) ? this.base : undefined;
    const known = base ? list.length - messages.length + base.count : 0;
    const synced = await send(list.slice(known), base ? { base_version: base.version, partial: true } : {});
    // If the list lacks what others have appended, it may gain that later, and only the older base matches it then.
    this.base = synced.unseen > 0 || synced.deduped ? base : { count: messages.length, version: synced.version };
    this.last = messages;
    return { ...synced, skipped: synced.skipped.map((at) => known + at) };
  }
}
