// The replies that are being written, as they grow. One disappears when it ends: its message is then in the log. A reply
// that ends without a message leaves its outcome instead, until the conversation goes on.

import { conversationPath, getLocal, stopReply } from "./client.js";
import { h, problem } from "./dom.js";
import { queuedMessages } from "./queue.js";

/** The `elements` that show the open replies and the queue of a conversation. `onFrame` takes the frames of `followStream`. */
export function openReplies(id, signal) {
  const list = h("div", { class: "messages replies", "aria-label": "Open replies" });
  const open = new Map();
  const forget = (reply) => {
    open.get(reply)?.element.remove();
    open.delete(reply);
  };
  const queue = queuedMessages(id, signal);
  const outcome = lastOutcome(id, signal);
  /** While a stream catches up, reading the queue and the outcome for each old frame would be a waste. */
  let hasCaughtUp = false;
  const onFrame = (frame) => {
    if (frame.type === "opened" || frame.type === "closed") {
      // The next connection begins each reply again.
      [...open.keys()].forEach(forget);
      for (const { element } of [queue, outcome]) element.replaceChildren();
      hasCaughtUp = false;
    } else if (frame.type === "replies") {
      for (const reply of open.keys()) if (!frame.open.some((listed) => listed.id === reply)) forget(reply);
      for (const listed of frame.open.filter((listed) => !open.has(listed.id))) {
        open.set(listed.id, growing(id, listed.id));
        list.append(open.get(listed.id).element);
      }
      hasCaughtUp = true;
    } else if (frame.type === "chunks") {
      open.get(frame.reply)?.add(frame);
    } else if (frame.type === "reply_ended") {
      forget(frame.reply);
    }
    if (!hasCaughtUp) return;
    if (["replies", "reply_ended"].includes(frame.type) || outcome.isShown()) outcome.refresh();
    if (["replies", "queue", "erased"].includes(frame.type)) queue.refresh();
  };
  return { elements: [list, outcome.element, queue.element], onFrame };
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
  const element = h(
    "article",
    { class: "message", "data-role": "assistant", "aria-busy": "true" },
    h("header", {}, h("b", { class: "role" }, "assistant"), h("span", { class: "muted", title: reply }, "replying")),
    body,
    stopControls(id, reply),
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

/** A button that asks before it stops a reply, since a user is waiting for that. */
function stopControls(id, reply) {
  const ask = (isAsking) => {
    question.hidden = !isAsking;
    button.disabled = isAsking;
    (isAsking ? cancel : button).focus();
  };
  const stop = () => stopReply(id, reply).catch((error) => said.replaceChildren(problem(error)));
  const button = h("button", { type: "button", class: "stop", onclick: () => ask(true) }, "Stop reply…");
  const cancel = h("button", { type: "button", onclick: () => ask(false) }, "Cancel");
  const said = h("p", {}, "Stop this reply for its user? The text so far is kept.");
  const confirm = h("button", { type: "button", onclick: stop }, "Yes, stop it");
  const question = h("div", { class: "toolbar question", role: "alert", hidden: true }, said, confirm, cancel);
  return [button, question];
}
