// No method ignores a name that narrows or guards its request.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Chat, Fastpaca } from "fastpaca";
import * as adapter from "fastpaca/ai-sdk";

import { all, assistant, fp, user } from "./support.js";

const NAMES = "owned_by since if_version if_transcript if_replying read_version at_version from_seq to_seq".split(" ");
/** No name accepts this value. So a call with it succeeds only if the name is ignored. */
const INVALID = "nonsense";
const id = "narrowed";
const format = "openai-chat";
const page = { id, message: { id: "m", role: "user", parts: [{ type: "text", text: "Hi" }] } };

/** The arguments of each method that precede its options. `null` for one that is internal, or sends nothing of its own. */
const CLIENT = {
  put: [id],
  create: ["new"],
  get: [id],
  conversations: [],
  search: ["Hi"],
  conversationPage: [],
  watchConversations: [],
  patchMetadata: [id, { title: "Rome" }],
  patchEvent: [id, 1, { rating: 1 }],
  append: [id, user("Hi")],
  sync: [id, [user("Hi")]],
  events: [id, 1, undefined],
  window: [id],
  rewind: [id, 1],
  switch: [id, 1],
  edit: [id, 1, user("Edited")],
  remove: [id, 1],
  fork: [id, "fork", 1],
  follow: [id, 0],
  redact: [id, 1],
  delete: [id],
  erase: [id],
  token: ["ana"],
  work: [() => assert.fail("the handler was called")],
  ...without("conversation close conversationPages eventPages track"),
};
const HANDLE = {
  append: [[user("Hi")]],
  sync: [[user("Hi")]],
  note: ["seen", {}],
  patchEvent: [1, { rating: 1 }],
  request: [],
  complete: [() => assert.fail("the model was called")],
  reportOverflow: [undefined],
  recallTool: [],
  recall: [{ query: "Hi" }],
  recallOthersTool: [],
  recallOthers: [{ query: "Hi" }],
  sources: [""],
  window: [],
  messages: [],
  events: [],
  search: ["Hi"],
  reply: [() => assert.fail("the model was called")],
  stop: [],
  replyStatus: ["r"],
  queued: [],
  withdraw: [1],
  takeQueued: [],
  summarise: [() => "Summary"],
  sent: [2],
  watch: [],
  follow: [0],
  rewind: [1],
  switch: [1],
  edit: [1, user("Edited")],
  remove: [1],
  continueShared: ["source"],
  fork: ["fork", 1],
  get: [],
  fingerprint: [],
  update: [],
  reviseMetadata: [() => ({ title: "Rome" })],
  redact: [1],
  delete: [],
  erase: [],
  clear: [],
  token: ["ana"],
  ...without("appendWith estimator checked running callerWith repeatableRequest requestWithReceipt read roomWith"),
  ...without("labelled translated stopOwedTurn openReplies summariseOrWarn createEmpty"),
};
const ADAPTER = {
  branches: [fp, id],
  history: [fp, id],
  resume: [fp, id, null, null],
  enqueue: [fp, page],
  serveChat: [fp, id, new Request("http://localhost/")],
  recallTool: [fp, id],
  resumable: [fp],
  turn: [fp, page],
  ...without("recallOthersTool"),
};
const STREAMS = {
  start: [id, "s", () => assert.fail("the model was called")],
  resume: [id, "s"],
  stop: [id, "s"],
  settle: [id, "s"],
  ...without("eventOf handle"),
};
/** Options without which a call fails for another reason. */
const REQUIRED = { sync: { format }, continueShared: { at_version: 1 } };
/**
 * A route passes the same options to `turn` and `enqueue`. `serveChat` gives its `load` a range, but `branches` needs the
 * whole chat. The server checks a token's claims only when the token is used.
 */
const EXEMPT = ["enqueue if_replying", "branches from_seq", "token at_version"];

function without(names) {
  return Object.fromEntries(names.split(" ").map((name) => [name, null]));
}

function methodsOf(prototype) {
  if (prototype === Object.prototype) return [];
  const own = Object.getOwnPropertyNames(prototype).filter((name) => name !== "constructor");
  return [...own, ...methodsOf(Object.getPrototypeOf(prototype))];
}

/** Whether a call fails with an error that has this name in it. */
async function rejects(name, call) {
  try {
    const result = await call();
    await result?.next?.();
    await result?.return?.();
    return false;
  } catch (error) {
    return error.message.includes(name);
  }
}

test("no method ignores a narrowing name", async () => {
  const chat = fp.conversation(id, { format });
  await chat.append(user("Hi"), assistant("Hello"));
  const before = await chat.get();
  const streams = adapter.resumable(fp, { save() {} });
  const ignored = [];
  for (const [target, methods, calls] of [
    [fp, methodsOf(Fastpaca.prototype), CLIENT],
    [chat, methodsOf(Chat.prototype), HANDLE],
    [adapter, Object.keys(adapter), ADAPTER],
    [streams, methodsOf(Object.getPrototypeOf(streams)), STREAMS],
  ]) {
    assert.deepEqual(methods.toSorted(), Object.keys(calls).toSorted());
    for (const [method, given] of Object.entries(calls).filter(([, given]) => given)) {
      for (const name of NAMES.filter((name) => !EXEMPT.includes(`${method} ${name}`))) {
        const options = { ...REQUIRED[method], [name]: INVALID };
        const call = () => target[method](...given, options);
        if (!(await rejects(name, call))) ignored.push(`${target.constructor?.name} ${method} ${name}`);
      }
    }
  }
  for (const name of NAMES) {
    if (!(await rejects(name, () => fp.conversation(id, { [name]: INVALID }).get()))) ignored.push(`handle ${name}`);
    if (!(await rejects(name, () => new Fastpaca(fp.url, "", { [name]: INVALID })))) ignored.push(`client ${name}`);
  }
  assert.deepEqual(ignored, []);
  assert.deepEqual(await chat.get(), before);
});

test("options in the place of a range are rejected", async () => {
  const other = { owned_by: { user: "ben" } };
  for (const call of [all(fp.events(id, other)), fp.fork(id, "fork", other), fp.conversation(id).summarise(other)])
    await assert.rejects(call, /`owned_by` has no effect here/);
});
