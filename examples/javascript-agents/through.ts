// Connects a framework without an adapter to Fastpaca, through the `fetch` of its client for OpenAI's Responses API.
// docs/guides/javascript-agents.md shows how to use it.

import { type Chat, Refused } from "fastpaca";

/**
 * Returns a `fetch` for one run. It stores what is new in each model call, and sends the window in its place.
 * `earlier` is the transcript before the framework's own messages.
 */
export function through(chat: Chat, earlier?: object[]): typeof fetch {
  let hasSynced = false;
  return async (url, init = {}) => {
    const body = JSON.parse(String(init.body));
    const { model, input, instructions, tools } = body;
    const { signal } = init;
    const start = input.findIndex(({ role }: any) => role !== "system" && role !== "developer");
    const messages = [...(earlier ?? []), ...input.slice(start)];
    // One message alone would rewind the whole chat. Later in a run, it is what a filter has left.
    const rewind = messages.length > 1 || (hasSynced && earlier !== undefined);
    const sync = () => chat.sync([...input.slice(0, start), ...messages], { rewind, signal });
    try {
      await sync().catch((error) => {
        // If the newest turn was redacted, a sync cannot tell that the run's first message is new.
        const isNew = earlier !== undefined && input.length === start + 1;
        if (!isNew || error.code !== "moved_on") throw error;
        return chat.append(input[start]).then(sync);
      });
      hasSynced = true;
    } catch (error) {
      signal?.throwIfAborted();
      // The sync has retried already. After any other status, the framework would wait again.
      return Response.json({ error: { message: String(error) } }, { status: 400 });
    }
    const call = (request: object) => fetch(url, { ...init, body: JSON.stringify({ ...body, ...request }) });
    return chat.complete(call, { model, instructions, tools, signal }).catch((error) => {
      // OpenAI's client reports whatever is thrown here as "Connection error".
      if (error instanceof Refused) return Response.json({ error: error.body }, { status: error.status });
      return error.response ?? Promise.reject(error);
    });
  };
}
