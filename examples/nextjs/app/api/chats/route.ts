import { asUser, watchChats } from "@/lib/chats";

/** The browser reconnects after this time, so that its login is checked again. */
const STREAM_MS = 240_000;

/** Sends the user's list of chats as a server-sent event, and sends it again whenever it changes. */
export function GET(): Promise<Response> {
  return asUser(async (owner) => {
    const watching = new AbortController();
    setTimeout(() => watching.abort(), STREAM_MS).unref();
    const lists = watchChats(owner, watching.signal);
    const events = new ReadableStream<string>({
      async pull(stream) {
        const { done, value } = await lists.next();
        if (done) stream.close();
        else stream.enqueue(`data: ${JSON.stringify(value)}\n\n`);
      },
      cancel: () => watching.abort(),
    });
    return new Response(events.pipeThrough(new TextEncoderStream()), {
      headers: {
        "content-type": "text/event-stream",
        "cache-control": "no-store, no-transform",
        "x-accel-buffering": "no",
      },
    });
  });
}
