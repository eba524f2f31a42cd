// The live stream. Server-sent events are read from a fetch, because an EventSource cannot send a key.

import { currentHistory, follow } from "./client.js";
import { h, pause, say } from "./dom.js";
import { count, plural, range } from "./format.js";
import { message } from "./message.js";
import { openReplies } from "./replies.js";

/** Most frames that are kept on the page. */
const SHOWN_MAX = 300;
const METADATA_CHARS_MAX = 200;
const AGAIN_MS = 1_000;

export function live({ root, id, signal, load }) {
  const list = h("div", { class: "messages", role: "log", "aria-label": "Frames, newest first" });
  const said = h("p", { class: "muted", role: "status" });
  const from = h(
    "select",
    {},
    h("option", { value: "" }, "from now on"),
    h("option", { value: "0" }, "from the beginning"),
  );
  const button = h("button", { type: "button", class: "primary" }, "Stop");
  root.append(
    h("div", { class: "row" }, h("label", { class: "field" }, h("span", {}, "Begin"), from), button),
    said,
    ...openReplies(id, signal),
    list,
  );

  // The heading is updated when frames come, but at most once per second.
  let telling = null;
  const tell = () => {
    telling ??= setTimeout(() => {
      telling = null;
      load().catch(() => {});
    }, AGAIN_MS);
  };
  let running = new AbortController();
  signal.addEventListener("abort", () => running.abort());
  async function run() {
    running = new AbortController();
    const mine = running.signal;
    button.textContent = "Stop";
    list.replaceChildren();
    let cursor = from.value === "" ? null : Number(from.value);
    let history = currentHistory;
    let ended = false;
    const onFrame = (frame) => {
      history = frame.history ?? history;
      if (frame.type === "ping") return;
      cursor = frame.version;
      // With a seq, only one message is redacted.
      const isErased = frame.type === "erased" && frame.seq === undefined;
      if (isErased || frame.type === "reset") list.replaceChildren();
      ended = isErased || frame.type === "tombstoned";
      say(said, `Connected, at version ${count(cursor)}`);
      list.prepend(shown(frame));
      tell();
      while (list.children.length > SHOWN_MAX) list.lastChild.remove();
    };
    while (!mine.aborted && !ended) {
      try {
        await follow(id, { cursor, history }, mine, () => say(said, "Connected, waiting for changes"), onFrame);
        // An orderly end: the node shuts down, or the conversation is deleted and everything was sent.
        if (!ended) say(said, "The stream ended, connecting again");
      } catch (error) {
        if (mine.aborted) break;
        say(said, `${error.message ?? "The connection broke."} Trying again.`);
        // A cluster that is being restored may not have the conversation yet.
        if (error.status === 404 && history !== currentHistory) list.replaceChildren();
        else if (error.status >= 400 && error.status < 500) break;
      }
      await pause(AGAIN_MS, mine);
    }
    if (ended) say(said, "The conversation was deleted or erased: this is the end of its stream.");
    if (!signal.aborted && running.signal === mine) stopped();
  }
  function stopped() {
    button.textContent = "Start";
    if (running.signal.aborted) say(said, "Stopped");
  }
  button.addEventListener("click", () => {
    if (button.textContent === "Start") run();
    else running.abort();
  });
  from.addEventListener("change", () => {
    running.abort();
    run();
  });
  run();
}

/** Shows a frame as a message, or as one line. */
function shown(frame) {
  if (frame.type === "event") return message(frame.event);
  const text = {
    window: () => `window: ${plural(frame.used_tokens, "token")}${frame.needs_compaction ? ", needs compaction" : ""}`,
    compaction: () => `compaction of ${range(frame.range.from_seq, frame.range.to_seq)}`,
    rewind: () => `rewind of ${range(frame.range.from_seq, frame.range.to_seq)}`,
    metadata: () => `metadata of ${count(frame.seq)}: ${JSON.stringify(frame.metadata).slice(0, METADATA_CHARS_MAX)}`,
    queue: () => `queue: ${frame.queued === undefined ? "" : `number ${count(frame.queued)} `}${frame.change}`,
    tombstoned: () => "deleted",
    erased: () => (frame.seq === undefined ? "erased" : `redaction of ${count(frame.seq)}`),
    reset: () => "reset: the cursor predates an erasure or a restore",
    gap: () => `gap: versions ${count(frame.expected)} up to ${count(frame.actual)} cannot be delivered`,
  }[frame.type];
  return h("p", { class: "frame" }, h("b", {}, `v${count(frame.version)}`), ` ${text ? text() : frame.type}`);
}
