// Reads server-sent events.

import type { Http } from "./http.js";

/** The server pings every 30 s, so a connection that is silent for longer is dead. */
const SILENCE_MAX_MS = 75_000;

interface ServerSentEvent { id?: string; data?: string }

/** The complete events of one connection, or "over" if the server says that there will be no more. */
export async function* serverSentEvents(http: Http, path: string, signal?: AbortSignal): AsyncGenerator<ServerSentEvent | "over"> {
  const connection = new AbortController();
  const close = () => connection.abort();
  const unlessSilent = <T>(waiting: Promise<T>) => {
    const timer = setTimeout(close, SILENCE_MAX_MS);
    return waiting.finally(() => clearTimeout(timer));
  };
  signal?.addEventListener("abort", close);
  try {
    const headers = { accept: "text/event-stream" };
    const { status, body } = await unlessSilent(http.open(path, { headers, signal: connection.signal }));
    if (status === 204 || body === null) return yield "over";
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let event: ServerSentEvent = {};
    let pending = "";
    for (;;) {
      const { done, value } = await unlessSilent(reader.read());
      if (done) return;
      // Only the new text is searched, since one line can have megabytes.
      const lines = value.split("\n");
      lines[0] = pending + lines[0];
      pending = lines.pop() ?? "";
      for (const line of lines) {
        if (line.startsWith("id:")) event.id = line.slice(3).trim();
        if (line.startsWith("data:")) event.data = (event.data ?? "") + line.slice(5);
        if (line !== "") continue;
        yield event;
        event = {};
      }
    }
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}
