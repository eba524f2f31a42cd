// Follows a conversation's stream, with its open replies, through any number of connections.

import { conversationPath, currentHistory, readEvents } from "./client.js";
import { stayCurrent } from "./current.js";

const AGAIN_MS = 1_000;
/** Well below the silence after which `stayCurrent` gives a connection up. */
const PING_SECONDS = 2;

/**
 * Calls `onFrame` with every frame after the version `cursor`. It also gets `{type: "opened"}` for each connection, and
 * `{type: "closed", error}` when one ends or fails.
 *
 * A deleted conversation is asked again too, since its messages can still be redacted.
 */
export function followStream(id, signal, { cursor, includeEvents }, onFrame) {
  let history = currentHistory;
  async function connect(round, alive) {
    const params = { cursor, history, includeEvents, replies: true, as: "text", ping_seconds: PING_SECONDS };
    let isOpen = false;
    for await (const frames of readEvents(conversationPath(id, "/stream"), round, params)) {
      alive();
      if (!isOpen) onFrame({ type: "opened" });
      isOpen = true;
      for (const frame of frames) {
        cursor = frame.version;
        history = frame.history ?? history;
        if (frame.type !== "ping") onFrame(frame);
      }
    }
    onFrame({ type: "closed" });
  }
  stayCurrent(signal, AGAIN_MS, connect, (error) => onFrame({ type: "closed", error }));
}
