// The replies that are being written, as they grow. One disappears when it ends: its message is then in the log. A reply
// that ends without a message leaves its outcome instead, until the conversation goes on.

import { conversationPath, currentHistory, follow, getLocal, stopReply } from "./client.js";
import { h, pause, problem } from "./dom.js";
import { queuedMessages } from "./queue.js";

const AGAIN_MS = 1_000;

/** The elements that show the open replies and the queue of a conversation until `signal` is aborted. */
export function openReplies(id, signal) {
  const list = h("div", { class: "messages replies", "aria-label": "Open replies" });
  const open = new Map();
  const forget = (reply) => {
    open.get(reply)?.element.remove();
    open.delete(reply);
  };
  const queue = queuedMessages(id, signal);
  const showQueue = () => queue.refresh().catch(() => queue.element.replaceChildren());
  const outcome = lastOutcome(id, signal);
  let isOver = false;
  const onFrame = (frame) => {
    isOver = frame.type === "tombstoned" || (frame.type === "erased" && frame.seq === undefined);
    if (["replies", "reply_ended"].includes(frame.type) || outcome.isShown()) outcome.refresh();
    if (frame.type === "replies") {
      for (const reply of open.keys()) if (!frame.open.some((listed) => listed.id === reply)) forget(reply);
      for (const listed of frame.open.filter((listed) => !open.has(listed.id))) {
        open.set(listed.id, growing(id, listed.id));
        list.append(open.get(listed.id).element);
      }
    } else if (frame.type === "chunks") {
      open.get(frame.reply)?.add(frame);
    } else if (frame.type === "reply_ended") {
      forget(frame.reply);
    } else if (frame.type === "queue" || frame.type === "erased") {
      showQueue();
    }
  };
  // A cluster that is being restored may not have the conversation yet.
  const history = currentHistory;
  const isFinal = ({ status }) => (status === 404 ? history === currentHistory : status >= 400 && status < 500);
  (async () => {
    while (!signal.aborted && !isOver) {
      // The log next to this element reports errors.
      await follow(id, { includeEvents: "false", replies: "true", as: "text" }, signal, showQueue, onFrame).catch(
        (error) => (isOver = isFinal(error)),
      );
      // The next connection begins each reply again.
      [...open.keys()].forEach(forget);
      await pause(AGAIN_MS, signal);
    }
  })();
  return [list, outcome.element, queue.element];
}

/** The outcome of the newest reply, if that has appended no message, and a function that reads it again. */
function lastOutcome(id, signal) {
  const element = h("div", { class: "messages replies", "aria-label": "A reply without a message" });
  let newest;
  const refresh = async () => {
    const reading = (newest = getLocal(conversationPath(id, "/replies"), signal).catch(() => ({})));
    const { last } = await reading;
    if (reading === newest) element.replaceChildren(...(last ? [withoutMessage(last)] : []));
  };
  return { element, refresh, isShown: () => element.childElementCount > 0 };
}

function withoutMessage({ id, status, error }) {
  const level = status === "failed" ? "bad" : "warn";
  return h(
    "article",
    { class: "message", "data-role": "assistant" },
    h(
      "header",
      {},
      h("b", { class: "role" }, "assistant"),
      h("span", { class: "chip", "data-level": level, title: id }, status),
    ),
    h(
      "div",
      { class: "body" },
      h("p", { class: "text muted" }, "The reply ended before any output, so the log has no message for it."),
      error?.message && h("p", { class: "text", dir: "auto" }, error.message),
    ),
  );
}

function growing(id, reply) {
  const text = h("p", { class: "text", dir: "auto" });
  const body = h("div", { class: "body" }, text);
  const stop = () => stopReply(id, reply).catch((error) => body.append(problem(error)));
  const element = h(
    "article",
    { class: "message", "data-role": "assistant", "aria-busy": "true" },
    h("header", {}, h("b", { class: "role" }, "assistant"), h("span", { class: "muted", title: reply }, "replying")),
    body,
    h("button", { type: "button", class: "stop", onclick: stop }, "Stop"),
  );
  const all = [];
  const add = ({ chunks, replaced }) => {
    for (const chunk of chunks) all.push(chunk);
    for (const { from, next } of replaced ?? []) all.fill(null, from, next);
    if (replaced) text.replaceChildren(all.join(""));
    else text.append(chunks.join(""));
    body.scrollTop = body.scrollHeight;
  };
  return { element, add };
}
