// Reads server-sent events.

import { Http, path, Refused } from "./transport.js";

/** How long a stream may be silent before the client closes it as dead. By default, the server pings every 30 s. */
const SILENCE_MAX_MS = 75_000;
/**
 * The interval between pings that a stream requests from the server, if the client has several nodes and the route
 * supports the option. After `PROBE_AFTER_MS` of silence, the client checks whether the node still responds.
 */
export const PING_SECONDS = 5;
const PROBE_AFTER_MS = 6_000;
const PROBE_MAX_MS = 4_000;

interface ServerSentEvent {
  id?: string;
  data?: string;
}

/** Opens one connection, and yields its complete events. Yields "over" if the server has nothing to stream (204). */
export async function* serverSentEvents(
  http: Http,
  conversation: string,
  url: string,
  signal?: AbortSignal,
): AsyncGenerator<ServerSentEvent | "over"> {
  const connection = new AbortController();
  const close = () => connection.abort();
  const { node } = http;
  const unlessSilent = <T>(waiting: Promise<T>) => {
    const timer = setTimeout(close, SILENCE_MAX_MS);
    const probe = http.canFailOver
      ? setInterval(async () => (await isLost(http, node, conversation)) && close(), PROBE_AFTER_MS)
      : undefined;
    return waiting.finally(() => {
      clearTimeout(timer);
      clearInterval(probe);
    });
  };
  signal?.addEventListener("abort", close);
  try {
    const headers = { accept: "text/event-stream" };
    const { status, body } = await unlessSilent(http.open(url, { headers, signal: connection.signal }));
    if (status === 204 || body === null) return yield "over";
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let event: ServerSentEvent = {};
    let pending = "";
    for (;;) {
      const { done, value } = await unlessSilent(reader.read());
      if (done) return;
      // Search only the new text for line breaks, because the unfinished line in `pending` can be megabytes long.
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

/**
 * Whether a node hangs or is cut off from its cluster, as tested by reading the conversation from the node. A silent
 * stream alone proves nothing, because the conversation may be idle.
 */
function isLost(http: Http, node: number, conversation: string): Promise<boolean> {
  const read = http
    .open(path(conversation), { signal: AbortSignal.timeout(PROBE_MAX_MS) }, node)
    .then((response) => response.text());
  return read.then(
    () => false,
    (error) => !(error instanceof Refused && error.status < 500),
  );
}
