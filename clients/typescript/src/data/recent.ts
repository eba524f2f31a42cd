// Caches the state of recently used conversations, so that their next turn transfers only new data. A stale entry is
// harmless, because the server validates each use by a version or by digests of the content.

const CONVERSATIONS_MAX = 1_000;
const CHARACTERS_MAX = 32 << 20;
const IDLE_MAX_MS = 600_000;

/** The cached state of one conversation. The application receives only copies, so it cannot modify the cache. */
export interface Memory {
  /**
   * The conversation's state after the last reply. Set only if the next user message can be appended without a read.
   */
  end?: { version: number; replyId: string; settings: string; page?: string };
  /**
   * Whether the last turn found that the conversation had changed since this process cached its state in `end`, as when
   * another process behind a load balancer served a turn. If so, the cached `end` will probably be outdated at the next
   * turn too.
   */
  wasOvertaken?: boolean;
  /** The messages of the last window, and the `delta` token that tells the server which messages are cached. */
  window?: { delta: string; messages: { message: object; characters: number }[] };
  /**
   * The arguments of `toModelOutput`, as JSON, for each tool result in the last window whose tool has that function.
   * The value is "" if the log contains no matching call.
   */
  calls?: Map<string, string>;
}

export class Recent {
  /** The cache entries by conversation ID, ordered from the least to the most recently changed. */
  private readonly entries = new Map<string, { memory: Memory; characters: number; changedAt: number }>();
  private characters = 0;

  get(id: string): Memory {
    this.evict();
    return this.entries.get(id)?.memory ?? {};
  }

  update(id: string, changes: Memory): void {
    const memory = { ...this.get(id), ...changes };
    let characters = 0;
    for (const message of memory.window?.messages ?? []) characters += message.characters;
    for (const [key, call] of memory.calls ?? []) characters += key.length + call.length;
    this.forget(id);
    if (characters > CHARACTERS_MAX) return;
    this.entries.set(id, { memory, characters, changedAt: Date.now() });
    this.characters += characters;
    this.evict();
  }

  forget(id: string): void {
    this.characters -= this.entries.get(id)?.characters ?? 0;
    this.entries.delete(id);
  }

  private evict(): void {
    for (const [id, { changedAt }] of this.entries) {
      if (
        this.entries.size <= CONVERSATIONS_MAX &&
        this.characters <= CHARACTERS_MAX &&
        Date.now() < changedAt + IDLE_MAX_MS
      )
        return;
      this.forget(id);
    }
  }
}
