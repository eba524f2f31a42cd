// Every tab shows a reply, but only the tab that has asked for it may run the page's own tools. This remembers the
// message to which this tab awaits a reply. The session storage belongs to one tab, and survives a reload.

export class Awaited {
  private readonly key: string;
  private inMemory?: string;

  constructor(chatId: string) {
    this.key = `fastpaca:awaits:${chatId}`;
  }

  get messageId(): string | undefined {
    try {
      return this.inMemory ?? sessionStorage.getItem(this.key) ?? undefined;
    } catch {
      return undefined;
    }
  }

  set messageId(id: string | undefined) {
    this.inMemory = id;
    try {
      if (id === undefined) sessionStorage.removeItem(this.key);
      else sessionStorage.setItem(this.key, id);
    } catch {
      // A sandboxed frame and React Native have no session storage.
    }
  }
}
