// The page reads from Fastpaca with a token, and shows only what it reads there. A reload and a second tab
// therefore need no code of their own. Writes go to the backend, except for stopping a reply.

import { Fastpaca, Refused } from "fastpaca";

import { backend } from "./backend.js";
import { compose, onSend, openDraft } from "./composer.js";
import { listChats } from "./list.js";
import { reason } from "./reasons.js";
import { forgetSources, sourcesOf } from "./sources.js";
import { $, button, content, copy, isMessage, message, replaceMessages } from "./view.js";

const { url, user } = await backend("/session");
const connect = (url) => new Fastpaca(url, async () => (await backend("/session")).token);
let fp = connect(url);

const EMPTY = { events: [], replies: [] };
let transcript = EMPTY;
let watching = new AbortController();
/** The seq that the arrows have stepped to, if any. */
let branch;
/** The name that the next new chat gets. A retry of its first message must not make a second chat. */
let newName = crypto.randomUUID();
/** The names to which a first message was sent. If its response was lost, that chat may exist. */
const usedNames = new Set();

/** The address is `#NAME`, or `#NAME/SEQ` for a message that a search has found. */
const name = () => location.hash.slice(1).split("/")[0];
const chat = () => fp.conversation(`${user}/${name()}`);
const post = (action, body, to = name()) => backend(`/chats/${to}/${action}`, body);

/** An error from during an outage ends with it. */
function onConnection(isConnected) {
  if (isConnected && !$("offline").hidden) $("problem").textContent = "";
  $("offline").hidden = isConnected;
  if (!isConnected) void followServer();
}

/** An embedded server has another address after each start of the backend. */
async function followServer() {
  const session = await backend("/session").catch(() => undefined);
  if (!session || session.url === fp.url) return;
  fp = connect(session.url);
  onConnection(true);
  void watch(branch);
}

/** Repeats a read until Fastpaca responds, as `watch` does. */
async function patiently(read) {
  for (;;) {
    try {
      const result = await read();
      onConnection(true);
      return result;
    } catch (error) {
      if (error instanceof Refused && !error.mayPass) throw error;
      onConnection(false);
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }
}

const showList = () => patiently(() => listChats(fp, user));

function openChat() {
  const found = location.hash.split("/")[1];
  if (name() === newName) newName = crypto.randomUUID();
  openDraft(name() || newName);
  forgetSources();
  show(EMPTY);
  void showLabels();
  void watch(undefined, found);
}

/** Follows the transcript, or looks at another branch, which changes nothing. */
async function watch(seq, found) {
  branch = seq;
  watching.abort();
  watching = new AbortController();
  $("offline").hidden = true;
  if (!name()) return;
  for await (const next of chat().watch({
    branch,
    versions: true,
    media: "link",
    signal: watching.signal,
    onConnection,
  })) {
    if (next.status === "erased") return void (location.hash = "");
    if (next.events !== transcript.events) void showList();
    show(next);
    $(`message-${found}`)?.scrollIntoView({ block: "center" });
    found = undefined;
  }
}

/** The last message on the page, if that is not the transcript. */
const otherBranch = () => transcript.events.findLast((event) => event.taken_back)?.seq;

async function keepBranch() {
  if (otherBranch()) await post("switch", { seq: otherBranch() });
  if (branch) void watch();
}

async function regenerate(prompt, old) {
  if (branch) void watch();
  const failure = await post("regenerate", { prompt, old });
  if (failure) $("problem").textContent = `The previous reply is back. ${reason(failure)}`;
}

/** Any step of a reply may have versions: its first search after a regenerate, and its text after a correction. */
function arrows(steps) {
  const forks = steps.filter(({ versions }) => versions);
  if (forks.length === 0) return [];
  const before = forks.flatMap(({ seq, versions }) => versions.slice(0, versions.indexOf(seq)));
  const after = forks.reverse().flatMap(({ seq, versions }) => versions.slice(versions.indexOf(seq) + 1));
  const step = (label, name, to) => ({ label, name, act: to && (() => watch(to)) });
  return [
    step("‹", "Previous version", before.at(-1)),
    `${before.length + 1}/${before.length + 1 + after.length}`,
    step("›", "Next version", after[0]),
  ];
}

function show(next) {
  const { events, replies, queued = [], outcome } = (transcript = next);
  const isIdle = replies.length === 0;
  const nodes = events.filter(isMessage).map((event, at, messages) => {
    const { seq, role, metadata } = event;
    // A reply begins with its searches.
    const steps =
      role === "user" ? [event] : events.slice(events.indexOf(messages[at - 1]) + 1, events.indexOf(event) + 1);
    const shown = { ...content(event), sources: sourcesOf(fp, name(), steps, () => show(transcript)) };
    const actions =
      role === "user"
        ? [{ label: "Edit", act: () => compose({ text: shown.text, photo: shown.photo, replaces: seq }) }]
        : [
            ["Good", "good"],
            ["Bad", "bad"],
          ].map(([label, rating]) => {
            const pressed = metadata.rating === rating;
            return { label, pressed, act: () => post("rating", { seq, rating: pressed ? null : rating }) };
          });
    if (role !== "user" && isIdle)
      actions.push({ label: "Regenerate", act: () => regenerate(messages[at - 1].seq, seq) });
    if (role !== "user" && isIdle)
      actions.push({ label: "Correct", act: () => compose({ text: shown.text, corrects: seq }) });
    return message(seq, { ...shown, actions: [...actions, ...arrows(steps)] });
  });
  nodes.push(...replies.map(({ id, text }) => message(id, { role: "assistant", text, isOpen: true })));
  nodes.push(
    ...queued.map((waiting) => {
      const actions = ["Queued", { label: "Withdraw", act: () => post("withdraw", { queued: waiting.queued }) }];
      return message(`queued-${waiting.queued}`, { ...content(waiting), actions });
    }),
  );
  const last = events.findLast(isMessage);
  if (isIdle && last?.role === "user") {
    const actions = [{ label: "Try again", act: () => regenerate(last.seq) }];
    nodes.push(
      message(`after-${last.seq}`, { role: "missing", problem: (outcome && reason(outcome)) ?? "No reply.", actions }),
    );
  }

  replaceMessages(nodes);
  $("stop").hidden = isIdle;
  $("looking").hidden = !otherBranch();
}

/** Shows the open chat's metadata, and the list. */
async function showLabels() {
  const opened = name();
  void showList();
  const {
    title = "New chat",
    pinned,
    archived,
    share,
  } = opened ? (await patiently(() => fp.get(`${user}/${opened}`))).metadata : {};
  if (name() !== opened) return;
  const change = (action, body) => post(action, body).then(showLabels);
  const rename = (title) => title && change("labels", { title });
  const actions = [
    { label: "Rename", act: () => rename(prompt("Title", title)?.trim()) },
    { label: pinned ? "Unpin" : "Pin", act: () => change("labels", { pinned: !pinned }) },
    { label: archived ? "Unarchive" : "Archive", act: () => change("labels", { archived: !archived }) },
    { label: "Share", act: () => keepBranch().then(() => change("share")) },
    {
      label: "Erase",
      act: () => confirm("Erase this chat for good?") && backend(`/chats/${opened}`, undefined, "DELETE"),
    },
  ];
  $("title").textContent = title;
  $("actions").replaceChildren(...(opened ? actions.map(button) : []));
  $("shared").hidden = !share;
  $("link").href = `share.html#${share}`;
}

async function send(to, { text, photo, replaces, corrects, attempt }) {
  const isNew = to === newName;
  if (isNew) {
    // A changed draft is a new attempt, which must not join the chat of an earlier attempt.
    to = attempt.name ??= usedNames.has(to) ? crypto.randomUUID() : to;
    usedNames.add(to);
  }
  const edited = replaces ?? corrects;
  $("problem").textContent = "";
  // A retry must not switch again, which would undo the edit if only its response was lost.
  if (edited) attempt.seq ??= await post("switch", { seq: edited }, to);
  else if (otherBranch()) await post("switch", { seq: otherBranch() }, to);
  if (branch && to === name()) void watch();
  const { key, seq } = attempt;
  if (corrects) return post("correction", { key, seq, text }, to);
  const title = isNew ? Array.from(text).slice(0, 60).join("") || "Photo" : undefined;
  await post("messages", { key, text, photo, replaces: seq, title }, to);
  if (!isNew) return;
  newName = crypto.randomUUID();
  if (!name()) location.hash = to;
  if (text) void post("title", { text }, to).then(showLabels);
}

$("stop").onclick = () => chat().stop();
$("choose").onclick = keepBranch;
$("copy-link").onclick = (click) => copy($("link").href, click);
$("unshare").onclick = () => post("unshare").then(showLabels);
$("search").oninput = $("archived").onchange = showList;

addEventListener("hashchange", openChat);
addEventListener("focus", showLabels);
addEventListener("click", () => ($("problem").textContent = ""));
addEventListener("unhandledrejection", ({ reason }) => {
  // The address names a chat that was erased, or another user's.
  if (reason.code === "not_found") location.hash = "";
  // That is how `fetch` reports a lost connection.
  else $("problem").textContent = reason instanceof TypeError ? "The server cannot be reached." : reason.message;
});
// The composer is disabled until here, because a message typed while the session was loading would be lost.
onSend(send);
openChat();
