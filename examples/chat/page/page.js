// The page reads from Fastpaca with a token, and shows only what it reads there. A reload and a second tab
// therefore need no code of their own. Writes go to the backend, except for stopping a reply.

import { Fastpaca } from "fastpaca";

import { element, message, shrink } from "./view.js";

const $ = (id) => document.getElementById(id);
const session = async () => (await backend("POST", "/session")).json();
const { url, user } = await session();
const prefix = `${user}/`;
const fp = new Fastpaca(url, async () => (await session()).token);

const EMPTY = { events: [], replies: [] };
let transcript = EMPTY;
let watching = new AbortController();
/** The photo in the composer, and the seq of the message that it replaces. */
let draft = {};

const name = () => location.hash.slice(1);
const chat = () => fp.conversation(prefix + name());

async function backend(method, path, body) {
  const response = await fetch(path, { method, headers: { "content-type": "application/json" }, ...(body && { body: JSON.stringify(body) }) });
  if (!response.ok) throw new Error((await response.json().catch(() => ({}))).message ?? response.statusText);
  return response;
}

const post = (action, body) => backend("POST", `/chats/${name()}/${action}`, body);

async function listChats() {
  const links = [];
  for await (const { id, metadata } of fp.conversations({ order: "updated", metadata: { user }, limit: 50 })) {
    const hash = `#${id.slice(prefix.length)}`;
    links.push(element("a", { href: hash, ariaCurrent: hash === location.hash ? "page" : null }, metadata.title));
  }
  $("chats").replaceChildren(...links);
  $("title").textContent = links.find((link) => link.ariaCurrent)?.textContent ?? "New chat";
}

async function openChat() {
  watching.abort();
  watching = new AbortController();
  compose();
  show(EMPTY);
  if (!name()) return listChats();
  for await (const next of chat().watch({ signal: watching.signal })) {
    if (next.status === "erased") return void (location.hash = "");
    if (next.events !== transcript.events) void listChats();
    show(next);
  }
}

function show(next) {
  const { events, replies } = (transcript = next);
  const isRating = ({ parts }) => parts[0]?.type === "data-rating";
  const ratings = new Map(events.filter(isRating).map(({ parts: [{ data }] }) => [data.seq, data.good]));
  const said = events.filter((event) => !isRating(event));
  const lastUser = said.findLast(({ role }) => role === "user");

  const nodes = said.map((event) => {
    const { seq, role, parts, metadata } = event;
    const text = parts.map((part) => (part.type === "text" ? part.text : "")).join("");
    const photo = parts.find((part) => part.type === "image_url")?.image_url.url;
    const isLast = event === said.at(-1) && replies.length === 0;
    // A rating is an event, so only one that directly follows its reply is safe from a later rewind.
    const rate = (good) => ({ label: good ? "Good" : "Bad", pressed: ratings.get(seq) === good, act: isLast && (() => post("ratings", { seq, good })) });
    const actions = role === "user" ? [{ label: "Edit", act: () => compose({ text, photo, replaces: seq }) }] : [rate(true), rate(false)];
    if (isLast && lastUser) actions.push({ label: "Regenerate", act: () => post("regenerate", { question: lastUser.seq }) });
    const status = isLast && event === lastUser ? "no_reply" : metadata?.interrupted;
    return message(seq, { role, text, photo, actions, status });
  });
  nodes.push(...replies.map(({ id, text }) => message(id, { role: "assistant", text, isOpen: true })));

  // Messages that have not changed stay in place, with their selection and focus.
  const list = $("messages");
  for (const old of [...list.children].filter((child) => !nodes.includes(child))) old.remove();
  nodes.forEach((node, at) => list.children[at] === node || list.insertBefore(node, list.children[at]));
  $("stop").hidden = replies.length === 0;
  $("erase").hidden = !name();
}

function compose({ text = "", photo, replaces } = {}) {
  draft = { photo, replaces };
  $("text").value = text;
  $("editing").hidden = !replaces;
  $("preview").hidden = !photo;
  if (photo) $("preview").firstChild.src = photo;
  $("text").focus();
}

$("composer").onsubmit = async (event) => {
  event.preventDefault();
  const text = $("text").value.trim();
  if ($("send").disabled || (!text && !draft.photo)) return;
  const [from, sent] = [name(), { text, ...draft }];
  const target = from || crypto.randomUUID();
  const title = from ? undefined : Array.from(text).slice(0, 60).join("") || "Photo";
  $("send").disabled = true;
  compose();
  try {
    await backend("POST", `/chats/${target}/messages`, { ...sent, title });
    if (name() === from) location.hash = target;
  } catch (error) {
    compose(sent);
    throw error;
  } finally {
    $("send").disabled = false;
  }
};
$("text").onkeydown = (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  $("composer").requestSubmit();
};
$("file").onchange = async () => {
  const [file] = $("file").files;
  $("file").value = "";
  compose({ ...draft, photo: await shrink(file), text: $("text").value });
};
$("attach").onclick = () => $("file").click();
$("preview").onclick = () => compose({ ...draft, photo: undefined, text: $("text").value });
$("editing").onclick = () => compose();
$("stop").onclick = () => chat().stop();
$("erase").onclick = () => confirm("Erase this chat for good?") && backend("DELETE", `/chats/${name()}`);

addEventListener("hashchange", openChat);
addEventListener("focus", listChats);
addEventListener("click", () => ($("problem").textContent = ""));
addEventListener("unhandledrejection", ({ reason }) => {
  // The address names a chat that was erased, or another user's.
  if (reason.code === "not_found") location.hash = "";
  else $("problem").textContent = reason.message;
});
void openChat();
