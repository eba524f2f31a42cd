// The frames of the stream, newest first.

import { field, h, say } from "./dom.js";
import { count, plural, range, shortened } from "./format.js";
import { message } from "./message.js";
import { openReplies } from "./replies.js";
import { followStream } from "./stream.js";

/** Most frames that are kept on the page, and most that are held back during a pause. */
const SHOWN_MAX = 300;
const METADATA_CHARS_MAX = 200;
/** These are not changes of the conversation, and `openReplies` shows them. */
const REPLY_FRAMES = ["replies", "chunks", "reply_ended"];

/** Returns no function for updates, because the stream itself tells of redactions, erasures and restores. */
export function live({ root, id, signal, place, latest }) {
  const list = h("div", { class: "messages", role: "log", "aria-label": "Frames, newest first" });
  // A pause holds frames back, but the stream goes on, so that a redaction still reaches the page.
  const held = h("div");
  let isPaused = false;
  const said = h("p", { class: "muted", role: "status" });
  const from = h(
    "select",
    { onchange: () => (place.keep({ from: from.value || null }), start()) },
    h("option", { value: "" }, "from now on"),
    h("option", { value: "0", selected: place.params.from === "0" }, "from the beginning"),
  );
  const button = h("button", { type: "button", onclick: togglePause }, "Pause");
  const replies = openReplies(id, signal);
  root.append(h("div", { class: "row" }, field("Begin", from), button), said, ...replies.elements, list);

  const frames = new WeakMap();
  function row(frame) {
    const element = shown(frame);
    frames.set(element, frame);
    return element;
  }
  function prepend(to, ...rows) {
    to.prepend(...rows);
    while (to.children.length > SHOWN_MAX) to.lastChild.remove();
  }
  function togglePause() {
    isPaused = !isPaused;
    button.textContent = isPaused ? "Resume" : "Pause";
    prepend(list, ...held.children);
  }
  function clear() {
    list.replaceChildren();
    held.replaceChildren();
  }
  function redact(seq) {
    for (const element of [...list.children, ...held.children]) {
      const frame = frames.get(element);
      if (frame.seq !== seq) continue;
      if (frame.type === "metadata") element.replaceWith(row({ ...frame, metadata: {} }));
      if (frame.type !== "event") continue;
      const { role, token_count, created_at, inserted_at } = frame.event;
      const event = { seq, role, token_count, created_at, inserted_at, parts: [], erased: true };
      element.replaceWith(row({ ...frame, event }));
    }
  }

  let isDeleted = latest().status !== "active";
  function onFrame(frame) {
    replies.onFrame(frame);
    if (REPLY_FRAMES.includes(frame.type)) return;
    if (frame.type === "opened") return say(said, "Connected, waiting for changes");
    if (frame.type === "closed") {
      if (frame.error?.status === 404) clear();
      return say(said, whyClosed(frame.error, isDeleted));
    }
    if (frame.type === "erased" && frame.seq !== undefined) redact(frame.seq);
    else if (frame.type === "erased" || frame.type === "reset") clear();
    isDeleted = frame.type === "tombstoned";
    say(said, `Connected, at version ${count(frame.version)}`);
    prepend(isPaused ? held : list, row(frame));
  }

  let running = new AbortController();
  function start() {
    running.abort();
    running = new AbortController();
    clear();
    const cursor = from.value === "" ? latest().version : 0;
    followStream(id, AbortSignal.any([signal, running.signal]), { cursor, includeEvents: true }, onFrame);
  }
  start();
}

function whyClosed(error, isDeleted) {
  // A node without a quorum opens no stream, though it responds to other reads.
  if (error?.code === "unreachable") return "Not connected. Trying again.";
  if (error) return `Not connected: ${error.message}`;
  return isDeleted ? "The conversation was deleted: this is the end of its stream." : "The stream ended.";
}

/** Shows a frame as a message, or as one line. */
function shown(frame) {
  if (frame.type === "event") return message(frame.event);
  const text = {
    window: () => `window: ${plural(frame.used_tokens, "token")}${frame.needs_compaction ? ", needs compaction" : ""}`,
    compaction: () => `compaction of ${range(frame.range.from_seq, frame.range.to_seq)}`,
    rewind: () => `rewind of ${range(frame.range.from_seq, frame.range.to_seq)}`,
    metadata: () => `metadata of ${count(frame.seq)}: ${shortened(JSON.stringify(frame.metadata), METADATA_CHARS_MAX)}`,
    queue: () => `queue: ${frame.queued === undefined ? "" : `number ${count(frame.queued)} `}${frame.change}`,
    tombstoned: () => "deleted",
    erased: () => (frame.seq === undefined ? "erased" : `redaction of ${count(frame.seq)}`),
    reset: () => "reset: the cursor predates an erasure or a restore",
    gap: () => `gap: versions ${count(frame.expected)} up to ${count(frame.actual)} cannot be delivered`,
  }[frame.type];
  return h("p", { class: "frame" }, h("b", {}, `v${count(frame.version)}`), ` ${text ? text() : frame.type}`);
}
