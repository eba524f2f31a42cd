// What a client remembers of the conversations that it has served, so that their next turn costs only what is new.
// Nothing here is trusted: the server checks each use, by a version or by digests of the content.

const CONVERSATIONS_MAX = 1_000;
const CHARACTERS_MAX = 32 << 20;
const IDLE_MAX_MS = 600_000;

/** An application gets only copies of these values. */
export interface Memory {
  /** How the last reply left the conversation, if the next user message can simply follow it. */
  end?: { version: number; replyId: string; settings: string; page?: string };
  /** Whether that was outdated at the last turn, as behind a balancer. It probably is at the next one too. */
  wasOvertaken?: boolean;
  /** The messages of the last window, and the token that names them to the server. */
  window?: { delta: string; messages: { message: object; characters: number }[] };
  /** The stored call behind each of that window's results that a tool converts, or "" if there is none. */
  calls?: Map<string, string>;
}

export class Recent {
  /** The least recently changed first. */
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
