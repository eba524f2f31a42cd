// `useStoredChat` on a bad network, on virtual time: what each fault leads to, and what a turn and an idle tab cost.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";
import { branches, history } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, use, words } from "./sdk-app.js";
import { asReleased, storage, Tab } from "./sdk-browser.js";
import * as ai from "./sdk-version.js";
import { all, fp, KEY } from "./support.js";
import { onVirtualTime, sleep, within } from "./virtual-time.js";

const timed = (name, scenario) => test(name, (t) => onVirtualTime(1, () => scenario(t)));
const soon = async (condition, ms = 3_000) => assert.ok(await within(ms, condition), `never true: ${condition}`);
const said = (id, role, text) => ({ id, role, parts: [{ type: "text", text }] });

/** An application whose tabs run the tool `pick`. `ran` names the tab of each run. */
class Site extends App {
  constructor(script, setup = {}) {
    const client = new Fastpaca(fp.url, KEY);
    super(script, { fp: client, ...setup });
    this.client = client;
  }

  load() {
    const { load = history, limit } = this.setup.serve ?? {};
    return load(this.client, this.id, { limit });
  }

  open(name = "tab", options = {}) {
    const onToolCall = ({ toolName, toolCallId }, { chat }) => {
      if (toolName !== "pick") return;
      this.ran.push(name);
      void chat.addToolOutput({ tool: toolName, toolCallId, output: "red" });
    };
    return new Tab(this, { post: "new", onToolCall, ...options }).open();
  }

  async fill(count, photos = 0) {
    const messages = Array.from({ length: count }, (_, at) =>
      said(`m${at}`, at % 2 ? "assistant" : "user", `Text ${at}`),
    );
    const url = () => `data:image/jpeg;base64,${randomBytes(300_000).toString("base64")}`;
    for (let photo = 0; photo < photos; photo++)
      messages[count - 4 - 10 * photo].parts.push({ type: "file", mediaType: "image/jpeg", url: url() });
    await this.client.append(this.id, messages, { format: "ai-sdk", create: {} });
  }
}

const shows = (tab, expected, ms) =>
  soon(() => !tab.isBusy && String(texts(tab.chat.messages)) === String(expected), ms);
const endsWith = (tab, text, ms) => soon(() => !tab.isBusy && texts(tab.chat.messages).at(-1) === text, ms);
const approvalOf = (tab) =>
  tab.chat.messages.at(-1).parts.find(({ state }) => state === "approval-requested")?.approval;

timed("the first page without `post` logs a warning, except in production", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const counts = [];
  for (const [mode, post] of [["production"], ["development", "all"], ["development"], ["development"]]) {
    process.env.NODE_ENV = mode;
    await new Site([]).open("tab", { post });
    counts.push(warn.mock.callCount());
  }
  assert.deepEqual(counts, [0, 0, 1, 1]);
});

for (const [absence, goAway, comeBack] of [
  ["shows another chat", (tab) => tab.leave(), (tab) => tab.open()],
  ["reloads", (tab) => tab.leave(), (tab) => tab.reload()],
  ["is offline", (tab) => tab.goOffline(), (tab) => (tab.isOffline = false)],
  ["has a silent stream", (tab) => tab.breakStreams("silence"), () => {}],
]) {
  for (const routes of ["these routes", "the routes and options of 0.6.0"]) {
    timed(`a tab that ${absence} while its reply ends runs the page's tool, with ${routes}`, async () => {
      const pause = new Pause();
      const site = new Site([calls(...words("Hm"), pause, use("pick")), says("Red")]);
      if (routes !== "these routes")
        site.routes = async (request) => App.prototype.routes.call(site, await asReleased(request));
      const options = routes === "these routes" ? {} : { post: undefined, user: undefined };
      const [tab, other] = [await site.open("asks", options), await site.open("watches", options)];
      void tab.chat.sendMessage({ text: "Pick" });
      await soon(() => tab.chat.status === "streaming");
      goAway(tab);
      await sleep(10);
      pause.release();
      await shows(other, ["Pick", "Hm"], 5_000);
      await comeBack(tab);
      for (const each of [tab, other]) await shows(each, ["Pick", "HmRed"], 10_000);
      assert.deepEqual([site.ran, tab.chat.error], [["asks"], undefined]);
    });
  }
}

for (const fate of [undefined, "lost"]) {
  timed(
    `a tab runs the next tool after its answer has released the queue, and the response is ${fate ?? "read"}`,
    async () => {
      const site = new Site([calls(use("pay", "a")), calls(use("pick", "b")), says("Red")]);
      const [tab, other] = [await site.open("answers"), await site.open("queues")];
      await other.chat.sendMessage({ text: "Pay" });
      await other.chat.queueMessage({ text: "Then pick" });
      await soon(() => tab.chat.queued.length === 1);
      other.isOffline = true;
      tab.fates.write.push(fate);
      await tab.chat.addToolOutput({ tool: "pay", toolCallId: "a", state: "output-error", errorText: "Not now" });
      await shows(tab, ["Pay", "", "Then pick", "Red"], 10_000);
      other.isOffline = false;
      await shows(other, ["Pay", "", "Then pick", "Red"], 10_000);
      assert.deepEqual(site.ran, ["answers"]);
      assert.doesNotMatch(JSON.stringify(await site.stored()), /requester/);
    },
  );
}

for (const [choice, choose, runs] of [
  ["runs it again", ({ chat }) => chat.resend(), 2],
  ["gives its result", ({ chat }) => chat.addToolOutput({ tool: "pick", toolCallId: "pick", output: "red" }), 1],
  ["writes on", ({ chat }) => chat.sendMessage({ text: "Never mind" }), 1],
]) {
  timed(`a tool that a reload has ended is pending until the user ${choice}`, async () => {
    const pause = new Pause();
    const site = new Site([calls("pick", pause), says("Red")]);
    const tab = await site.open();
    const { onToolCall } = tab.options;
    tab.options.onToolCall = () => site.ran.push("without a result");
    void tab.chat.sendMessage({ text: "Pick" });
    await soon(() => site.ran.length === 1);
    tab.options.onToolCall = onToolCall;
    // The first reload meets the call in a stream, and the second in the log.
    for (let reload = 0; reload < 2; reload++) {
      await tab.reload();
      await sleep(1_000);
      pause.release();
      await sleep(5_000);
      assert.deepEqual([site.ran.length, tab.chat.pending], [1, "tool"]);
    }
    await choose(tab);
    await endsWith(tab, "Red");
    assert.deepEqual([site.ran.length, tab.chat.pending], [runs, undefined]);
  });
}

for (const [fate, ran] of [
  ["unreachable", ["asks"]],
  [undefined, ["asks", "regenerates"]],
]) {
  timed(`without tokens, no tab runs the other's tool after a regenerate that is ${fate ?? "accepted"}`, async () => {
    const site = new Site([calls("pick"), calls("pick")]);
    const open = (name) => site.open(name, { post: undefined, onToolCall: () => site.ran.push(name) });
    const [tab, other] = [await open("asks"), await open("regenerates")];
    await tab.chat.sendMessage({ text: "Pick" });
    await sleep(5_000);
    other.fates.write.push(fate);
    await other.chat.regenerate();
    await sleep(5_000);
    assert.deepEqual(site.ran, ran);
  });
}

for (const request of ["regenerate", "message"]) {
  timed(
    `without tokens, a call is pending if the other tab regenerates after a ${request} got no response`,
    async () => {
      const site = new Site([says("Hm"), calls("pick")]);
      const open = (name) => site.open(name, { post: undefined, onToolCall: () => site.ran.push(name) });
      const [tab, other] = [await open("away"), await open("regenerates")];
      tab.fates.write.push(...(request === "message" ? ["lost"] : [undefined, "unreachable"]));
      await tab.chat.sendMessage({ text: "Pick" });
      if (request === "regenerate") await tab.chat.regenerate();
      tab.leave();
      await shows(other, ["Pick", "Hm"], 5_000);
      await other.chat.regenerate();
      await tab.open();
      await sleep(5_000);
      assert.deepEqual([site.ran, tab.chat.pending], [["regenerates"], "tool"]);
      await tab.chat.resend();
      await sleep(5_000);
      assert.deepEqual([site.ran, tab.chat.pending], [["regenerates", "away"], undefined]);
    },
  );
}

timed("without tokens, a tab does not run a tool of its reply once the other tab has continued it", async () => {
  const [first, second] = [new Pause(), new Pause()];
  const site = new Site([calls(...words("Hm"), first, use("pay")), calls("pick", second)]);
  const open = (name) =>
    site.open(name, { post: undefined, onToolCall: ({ toolName }) => toolName === "pick" && site.ran.push(name) });
  const [tab, other] = [await open("away"), await open("approves")];
  void tab.chat.sendMessage({ text: "Pay and pick" });
  await soon(() => tab.chat.status === "streaming");
  tab.leave();
  first.release();
  await shows(other, ["Pay and pick", "Hm"], 5_000);
  void other.chat.addToolApprovalResponse({ id: approvalOf(other).id, approved: true });
  await soon(() => site.ran.includes("approves"));
  // The tab meets the call in a stream, and then in the log.
  await tab.open();
  await sleep(1_000);
  second.release();
  await sleep(5_000);
  assert.deepEqual(
    site.ran.filter((name) => name !== "pay"),
    ["approves"],
  );
});

timed("without `post`, a reload during the reply restarts a tool that has no result, as in 0.6.0", async () => {
  const pause = new Pause();
  const site = new Site([calls("pick", pause), says("Red")]);
  const tab = await site.open("again", { post: undefined });
  const { onToolCall } = tab.options;
  tab.options.onToolCall = () => site.ran.push("without a result");
  void tab.chat.sendMessage({ text: "Pick" });
  await soon(() => site.ran.length === 1);
  tab.options.onToolCall = onToolCall;
  await tab.reload();
  await sleep(1_000);
  pause.release();
  await endsWith(tab, "Red");
  assert.deepEqual(site.ran, ["without a result", "again"]);
});

timed("without tokens, a tab runs the tool of a reply whose response never begins", async () => {
  const site = new Site([calls("pick"), says("Red")]);
  const tab = await site.open("tab", { post: undefined });
  tab.fates.write.push("unanswered");
  void tab.chat.sendMessage({ text: "Pick" });
  await endsWith(tab, "Red", 20_000);
});

const fillForm = ({ chat }, output = "red") => chat.addToolOutput({ tool: "pick", toolCallId: "form", output });

/** A page without tokens, which leaves the call `form` to its user. */
function openWithForm(site, name) {
  const onToolCall = ({ toolCallId }) => toolCallId === "pick" && site.ran.push(name);
  return site.open(name, { post: undefined, user: undefined, onToolCall });
}

function changed(stream, transform) {
  return stream.pipeThrough(new TransformStream({ transform }));
}

function stalled(response) {
  let count = 0;
  const body = changed(response.body, async (chunk, stream) => {
    if (++count === 2) await sleep(12_000);
    stream.enqueue(chunk);
  });
  return new Response(body, response);
}

for (const [request, make] of [
  ["a regenerate", ({ chat }) => chat.regenerate()],
  ["an answer", fillForm],
  ["an answer that releases the queue", (tab) => tab.chat.queueMessage({ text: "More" }).then(() => fillForm(tab))],
]) {
  for (const [timing, delay] of [
    ["is prompt", (response) => response],
    ["begins late", (response) => sleep(12_000).then(() => response)],
    ["stalls", stalled],
  ]) {
    timed(`without tokens, a tab runs its tool if the response to ${request} ${timing}`, async () => {
      const site = new Site([calls(use("pick", "form")), calls("look"), calls("pick")], { serve: { load: branches } });
      const tab = await openWithForm(site, "tab");
      await tab.chat.sendMessage({ text: "Pick" });
      await sleep(1_000);
      site.post = (body) => App.prototype.post.call(site, body).then(delay);
      void make(tab);
      await sleep(15_000);
      assert.deepEqual([site.ran, tab.chat.pending], [["look", "tab"], undefined]);
    });
  }
}

timed("without tokens, a dead response stays open only until the next request, or until the page leaves", async () => {
  const site = new Site([]);
  const posts = [];
  site.routes = (request) => {
    if (request.method === "POST") posts.push(request);
    return App.prototype.routes.call(site, request);
  };
  const countOpen = () => posts.filter(({ signal }) => !signal.aborted).length;
  const tab = await openWithForm(site, "tab");
  for (const text of ["One", "Two"]) {
    tab.fates.write.push("unanswered");
    await tab.chat.sendMessage({ text });
    await endsWith(tab, "Fine.");
    assert.equal(countOpen(), 1);
  }
  tab.leave();
  await soon(() => countOpen() === 0);
});

function withoutSteps(call) {
  const chunks = ai.toUIMessageStream({ stream: ai.streamText(call).stream });
  return changed(chunks, (chunk, stream) => chunk.type.endsWith("-step") || stream.enqueue(chunk));
}

for (const [cause, { first, answer, stream }] of Object.entries({
  "its own answer gets a 401": { answer: "signed out" },
  "its own answer gets a 502": { answer: "bad gateway" },
  "its own answer comes second": { answer: "slow" },
  "the route marks no steps": { stream: withoutSteps },
  "it has resumed the reply that the other regenerates": { first: "lost" },
})) {
  timed(`without tokens, a tab leaves the next tool to the other tab if ${cause}`, async () => {
    const pauses = [new Pause(), new Pause()];
    const site = new Site([calls(use("pick", "form"), pauses[0]), calls("pick", pauses[1])], { stream });
    const [tab, other] = [await openWithForm(site, "asks"), await openWithForm(site, "goes on")];
    const endReply = async () => {
      await sleep(5_000);
      pauses.shift().release();
      await sleep(5_000);
    };
    tab.fates.write.push(first, answer);
    void tab.chat.sendMessage({ text: "Pick" });
    await endReply();
    if (answer) void fillForm(tab, "blue");
    void (first ? other.chat.regenerate() : fillForm(other));
    await endReply();
    assert.deepEqual(site.ran, ["goes on"]);
  });
}

timed(
  "without tokens, a tab whose message is stored but gets a 500 leaves the tool to the tab that retries",
  async () => {
    const site = new Site([calls("pick")]);
    const [tab, other] = [await openWithForm(site, "asks"), await openWithForm(site, "retries")];
    site.post = async ({ messages }) => {
      delete site.post;
      await site.client.append(site.id, messages, { format: "ai-sdk", create: {} });
      return new Response("Failed", { status: 500 });
    };
    await tab.chat.sendMessage({ text: "Pick" });
    await shows(other, ["Pick"], 5_000);
    await other.chat.regenerate();
    await sleep(5_000);
    assert.deepEqual(site.ran, ["retries"]);
  },
);

timed("two calls with the same ID in one reply each run once", async () => {
  const site = new Site([calls("pick"), calls("pick"), says("Red")]);
  const tab = await site.open();
  await tab.chat.sendMessage({ text: "Pick twice" });
  await endsWith(tab, "Red", 10_000);
  assert.deepEqual([site.ran.length, site.bodies.length], [2, 3]);
});

timed("a model that thinks keeps its stream, and a stream that has died is replaced", async () => {
  const [thought, end] = [new Pause(), new Pause()];
  const site = new Site([says("One", thought, " two", ...Array(8).fill(" more"), end)]);
  const tab = await site.open();
  void tab.chat.sendMessage({ text: "Count" });
  await sleep(60_000);
  assert.deepEqual([tab.chat.status, tab.requests.filter(({ url }) => url.includes("last=")).length], ["streaming", 0]);
  tab.breakStreams("silence");
  thought.release();
  await soon(() => texts(tab.chat.messages)[1].includes("more"), 20_000);
  assert.equal(tab.chat.error, undefined);
});

/** Puts `proxy` between the tabs and the routes. It receives each request, and a function that forwards it. */
function behind(site, proxy) {
  site.routes = (request) => proxy(request, () => App.prototype.routes.call(site, request));
}

/** A reply that grows for this many seconds. */
function slowReply(seconds) {
  const second = Object.assign(new Pause(), { wait: () => sleep(1_000) });
  return says(...Array.from({ length: seconds }, () => [".", second]).flat());
}

timed("behind a proxy that buffers, every tab is busy until the reply ends", async () => {
  const site = new Site([slowReply(70)]);
  behind(site, async (_, forward) => {
    const response = await forward();
    return new Response((await response.text()) || null, response);
  });
  const aborts = [];
  const tabs = [await site.open("asks", { onFinish: ({ isAbort }) => aborts.push(isAbort) }), await site.open()];
  void tabs[0].chat.sendMessage({ text: "Write" });
  await sleep(3_000);
  assert.equal(await within(65_000, () => tabs.some((tab) => !tab.isBusy || tab.chat.error)), false);
  for (const tab of tabs) await shows(tab, ["Write", ".".repeat(70)], 5_000);
  assert.deepEqual(aborts, [false]);
});

for (const [moment, die] of Object.entries({
  "its headers": () => new Promise(() => {}),
  "its first byte": (response) => new Response(new ReadableStream(), response),
})) {
  timed(`a reply appears while it runs, although its response has died before ${moment}`, async () => {
    const site = new Site([slowReply(30)]);
    behind(site, ({ method }, forward) => (method === "POST" ? forward().then(die) : forward()));
    const tab = await site.open();
    void tab.chat.sendMessage({ text: "Write" });
    await soon(() => tab.isBusy);
    assert.equal(await within(13_000, () => !tab.isBusy || tab.chat.error), false);
    assert.match(String(texts(tab.chat.messages)), /^Write,\.{12,}$/);
    await shows(tab, ["Write", ".".repeat(30)], 20_000);
  });
}

timed("data that the route writes long after the reply reaches the page", async () => {
  const site = new Site([]);
  const event = (data) => Buffer.from(`data: ${JSON.stringify({ type: "data-title", data })}\n\n`);
  const flush = async (stream) => {
    stream.enqueue(event("draft"));
    await sleep(40_000);
    stream.enqueue(event("final"));
  };
  behind(site, async ({ method }, forward) => {
    const response = await forward();
    return method === "POST"
      ? new Response(response.body.pipeThrough(new TransformStream({ flush })), response)
      : response;
  });
  const titles = [];
  const tab = await site.open("tab", { onData: ({ data }) => titles.push(data) });
  await tab.chat.sendMessage({ text: "Hello" });
  assert.deepEqual(titles, ["draft", "final"]);
});

timed("a slow route, a slow tool and failing polls cause no error, but an upload that hangs does", async () => {
  const site = new Site([calls("look"), says("Found")], { during: () => sleep(120_000) });
  behind(site, ({ method }, forward) => sleep(method === "POST" ? 50_000 : 0).then(forward));
  const errors = [];
  const tab = await site.open("tab", { onError: (error) => errors.push(error) });
  void tab.chat.sendMessage({ text: "Look" });
  await sleep(110_000);
  tab.fates.read.push("bad gateway", "unreachable", "signed out");
  await shows(tab, ["Look", "Found"], 65_000);
  assert.deepEqual(errors, []);

  tab.fates.write.push("hangs");
  void tab.chat.sendMessage({ text: "Again" });
  await sleep(54_000);
  assert.ok(tab.isBusy);
  await soon(() => tab.chat.pending === "message" && errors.length === 1, 5_000);
});

timed("polls that hang do not hold up the next one, and a slow poll still counts", async () => {
  const pause = new Pause();
  const site = new Site([says("One", pause, " two")]);
  const tab = await site.open();
  void tab.chat.sendMessage({ text: "Count" });
  await sleep(1_000);
  tab.breakStreams("silence");
  tab.fates.read.push("hangs", "hangs", "hangs");
  pause.release();
  await shows(tab, ["Count", "One two"], 25_000);

  behind(site, (_, forward) => sleep(20_000).then(forward));
  await site.chat.append(said("news", "user", "News"));
  await endsWith(tab, "News", 25_000);
});

timed("a tab holds at most two polls while the route hangs", async () => {
  const site = new Site([]);
  const polls = [];
  behind(site, (request) => (polls.push(request), new Promise(() => {})));
  await site.open();
  assert.equal(await within(130_000, () => polls.filter(({ signal }) => !signal.aborted).length > 2), false);
  assert.ok(polls.length > 5);
});

for (const stream of ["goes on", "is silent", "was closed as stalled"]) {
  timed(`a stop frees the page although all requests hang, if the stream ${stream}`, async () => {
    const tab = await new Site([slowReply(60)]).open();
    const sent = tab.chat.sendMessage({ text: "Write" });
    await sleep(1_000);
    if (stream !== "goes on") tab.breakStreams("silence");
    if (stream === "was closed as stalled") await sent;
    tab.fates = { read: Array(20).fill("hangs"), write: Array(20).fill("hangs") };
    await sleep(5_000);
    assert.ok(tab.isBusy);
    tab.chat.stop().catch(() => {});
    await soon(() => !tab.isBusy, 5_500);
  });
}

/** Opens a chat of two messages, whose route responds with `status` to any body that contains "Bad". */
async function openModerated(status, options, serve) {
  const site = new Site([], { options, serve });
  await site.fill(2);
  behind(site, async (request, forward) =>
    (await request.clone().text()).includes("Bad") ? new Response("no", { status }) : forward(),
  );
  return [site, await site.open()];
}

const addNotice = ({ chat }) => chat.setMessages((messages) => [...messages, said("notice", "assistant", "Sorry")]);

for (const [what, messageId] of [["message"], ["edit", "m0"]]) {
  for (const send of ["sendMessage", "queueMessage"]) {
    timed(`a rejected ${what} moves to \`unsent\` with the next \`${send}\``, async () => {
      const [site, tab] = await openModerated(400, { rewind: true });
      await tab.chat.sendMessage({ text: "Bad", messageId });
      await sleep(3_000);
      assert.deepEqual([tab.chat.pending, tab.chat.unsent], ["message", []]);
      await tab.chat[send]({ text: "Good" });
      await shows(tab, ["Text 0", "Text 1", "Good", "Fine."]);
      assert.deepEqual([texts(await site.stored()), texts(tab.chat.unsent)], [texts(tab.chat.messages), ["Bad"]]);
    });
  }
}

timed("a lost message that gets the next one rejected does not block the chat", async () => {
  const [, tab] = await openModerated(400);
  tab.fates.write.push("unreachable");
  for (const text of ["Bad", "Good", "Better"]) await tab.chat.sendMessage({ text });
  await shows(tab, ["Text 0", "Text 1", "Better", "Fine."]);
  assert.deepEqual(texts(tab.chat.unsent), ["Bad", "Good"]);
});

for (const status of [400, 413, 429]) {
  timed(`a notice that the page adds after a ${status} stays`, async () => {
    const [, tab] = await openModerated(status);
    await tab.chat.sendMessage({ text: "Bad" });
    addNotice(tab);
    await sleep(5_000);
    assert.deepEqual(texts(tab.chat.messages).slice(2), status === 413 ? ["Sorry"] : ["Bad", "Sorry"]);
    await tab.chat.sendMessage({ text: "Good" });
    await sleep(5_000);
    assert.deepEqual(texts(tab.chat.messages).slice(2), ["Sorry", "Good", "Fine."]);
  });
}

for (const send of ["sendMessage", "queueMessage"]) {
  timed(`a lost edit with a notice after it rewinds nothing with the next \`${send}\``, async () => {
    const [site, tab] = await openModerated(400, { rewind: true });
    tab.fates.write.push("bad gateway");
    await tab.chat.sendMessage({ text: "Edit", messageId: "m0" });
    addNotice(tab);
    await tab.chat[send]({ text: "Good" });
    await endsWith(tab, "Fine.");
    assert.deepEqual(texts(await site.stored()), ["Text 0", "Text 1", "Good", "Fine."]);
    assert.deepEqual(texts(tab.chat.unsent), ["Edit"]);
  });
}

timed("the next message does not take a lost edit along, which would rewind its reply without storing it", async () => {
  const [site, tab] = await openModerated(400, { rewind: true });
  tab.fates.write.push("unreachable");
  await tab.chat.sendMessage({ text: "Edit", messageId: "m0" });
  await tab.chat.sendMessage({ text: "Good" });
  await shows(tab, ["Text 0", "Text 1", "Good", "Fine."]);
  assert.deepEqual([texts(await site.stored()), texts(tab.chat.unsent)], [texts(tab.chat.messages), ["Edit"]]);
});

timed("a rejected edit does not rewind its original, although no poll has loaded the original", async () => {
  const [site, tab] = await openModerated(400, { rewind: true });
  tab.fates = { write: [undefined, "signed out"], read: Array(20).fill("signed out") };
  await tab.chat.sendMessage({ text: "Original" });
  await tab.chat.sendMessage({ text: "Edit", messageId: tab.chat.messages[2].id });
  await tab.chat.sendMessage({ text: "Good" });
  assert.deepEqual(texts(await site.stored()).slice(2), ["Original", "Good", "Fine."]);
});

/** Edits as assistant-ui does: drops the messages from `position` on, and sends the text as a new message. */
function replaceFrom({ chat }, position, text) {
  chat.setMessages((messages) => messages.slice(0, position));
  return chat.sendMessage({ text });
}

for (const status of [400, 429]) {
  for (const [send, position] of [
    ["sendMessage", 0],
    ["sendMessage", 2],
    ["queueMessage", 2],
  ]) {
    timed(`after a ${status} for an edit with a new ID at ${position}, \`${send}\` keeps the original`, async () => {
      const [site, tab] = await openModerated(status, { rewind: true });
      await tab.chat.sendMessage({ text: "Original" });
      await sleep(1_000);
      await replaceFrom(tab, position, "Bad");
      await tab.chat[send]({ text: "Good" });
      await shows(tab, ["Text 0", "Text 1", "Original", "Fine.", "Good", "Fine."]);
      assert.deepEqual([texts(await site.stored()), texts(tab.chat.unsent)], [texts(tab.chat.messages), ["Bad"]]);
      assert.match(site.lastPrompt, /Text 0.*Original/);
    });
  }
}

for (const hasNotice of [false, true]) {
  timed(`a lost edit with a new ID ${hasNotice ? "and a notice keeps" : "replaces"} its original`, async () => {
    const [site, tab] = await openModerated(400, { rewind: true });
    tab.fates.write.push("unreachable");
    await replaceFrom(tab, 0, "Edit");
    if (hasNotice) addNotice(tab);
    await tab.chat.sendMessage({ text: "Good" });
    assert.deepEqual(texts(await site.stored()), [...(hasNotice ? ["Text 0", "Text 1"] : ["Edit"]), "Good", "Fine."]);
  });
}

timed("a rejected edit on another branch keeps its original", async () => {
  const [site, tab] = await openModerated(400, { rewind: true }, { load: branches });
  await tab.chat.sendMessage({ text: "Original" });
  await sleep(1_000);
  const branch = tab.chat.messages;
  await replaceFrom(tab, 0, "Another branch");
  await sleep(1_000);
  tab.chat.setMessages(branch);
  await replaceFrom(tab, 2, "Bad");
  await tab.chat.sendMessage({ text: "Good" });
  assert.deepEqual(texts(await site.stored()), ["Text 0", "Text 1", "Original", "Fine.", "Good", "Fine."]);
});

timed("a rejected edit with a new ID does not rewind an original that no poll has loaded", async () => {
  const [site, tab] = await openModerated(400, { rewind: true });
  tab.fates.read = Array(20).fill("bad gateway");
  await tab.chat.sendMessage({ text: "Original" });
  await replaceFrom(tab, 2, "Bad");
  await tab.chat.sendMessage({ text: "Good" });
  tab.fates.read = [];
  await shows(tab, ["Text 0", "Text 1", "Original", "Fine."]);
  assert.deepEqual([texts(await site.stored()), texts(tab.chat.unsent)], [texts(tab.chat.messages), ["Bad", "Good"]]);
});

timed("all messages that are rejected in a row can be resent after a new login", async () => {
  const [site, tab] = await openModerated(400);
  tab.fates.write = Array(3).fill("signed out");
  for (const text of ["One", "Two", "Three"]) await tab.chat.sendMessage({ text });
  await soon(() => tab.chat.pending === "message" && tab.chat.unsent.length === 2);
  await tab.chat.resend();
  assert.deepEqual(texts(await site.stored()).slice(2), ["Three", "Fine."]);
  assert.deepEqual(texts(tab.chat.unsent), ["One", "Two"]);
});

timed("a rejected edit of a rejected message does not block the chat", async () => {
  const [, tab] = await openModerated(400, { rewind: true });
  await tab.chat.sendMessage({ text: "Bad" });
  await tab.chat.sendMessage({ text: "Bad again", messageId: tab.chat.messages[2].id });
  await tab.chat.sendMessage({ text: "Good" });
  await shows(tab, ["Text 0", "Text 1", "Good", "Fine."]);
});

timed("a page with a silent stream stays busy after one rejected poll, but reports an expired login", async () => {
  const tab = await new Site([says("One", new Pause())]).open();
  void tab.chat.sendMessage({ text: "Count" });
  await sleep(60_000);
  tab.fates.read.push("signed out");
  assert.equal(await within(20_000, () => !tab.isBusy || tab.chat.error, 10), false);
  tab.breakStreams("silence");
  tab.fates.read = Array(50).fill("signed out");
  await soon(() => !tab.isBusy && tab.chat.error?.message === "signed_out", 60_000);
});

timed("a rejected request does not withdraw an earlier message that no poll has confirmed yet", async () => {
  const [site, tab] = await openModerated(400, { rewind: true });
  tab.fates = { write: ["unreachable"], read: Array(20).fill("bad gateway") };
  for (const text of ["One", "Two", "Bad", "Good"]) await tab.chat.sendMessage({ text });
  assert.deepEqual(texts(await site.stored()).slice(2), ["One", "Two", "Fine.", "Good", "Fine."]);
});

timed("`queueMessage` begins a chat whose page shows only a rejected message and a notice", async () => {
  const tab = await new Site([]).open();
  tab.fates.write.push("signed out");
  await tab.chat.sendMessage({ text: "First" });
  addNotice(tab);
  await tab.chat.queueMessage({ text: "Second" });
  await shows(tab, ["Sorry", "Second", "Fine."]);
});

timed("a tab that returns during a retry reports only that retry's own failure", async () => {
  const failure = [{ type: "error", error: "down" }];
  const site = new Site([failure, failure]);
  const tab = await site.open();
  await tab.chat.sendMessage({ text: "Hello" });
  await sleep(1_000);
  behind(site, ({ method }, forward) => sleep(method === "POST" ? 3_000 : 0).then(forward));
  void tab.chat.regenerate();
  await sleep(300);
  tab.leave();
  await tab.open();
  assert.equal(await within(2_000, () => tab.chat.error !== undefined), false);
  await soon(() => tab.chat.error, 5_000);
});

timed("after a new login, `resend` sends the rejected message, although a notice follows it", async () => {
  const [site, tab] = await openModerated(401);
  await tab.chat.sendMessage({ text: "Bad" });
  addNotice(tab);
  await sleep(5_000);
  assert.equal(tab.chat.pending, "message");
  delete site.routes;
  await tab.chat.resend();
  await shows(tab, ["Text 0", "Text 1", "Bad", "Fine."]);
});

for (const isAway of [true, false]) {
  timed(
    `a tab that ${isAway ? "is away" : "watches"} learns once that its reply has failed without a word`,
    async () => {
      const pause = new Pause();
      const site = new Site([[pause, { type: "error", error: "down" }]]);
      const errors = [];
      const tab = await site.open("tab", { onError: ({ message }) => errors.push(message) });
      void tab.chat.sendMessage({ text: "Hello" });
      await sleep(1_000);
      if (isAway) tab.leave();
      await sleep(1_000);
      pause.release();
      await sleep(1_000);
      if (isAway) await tab.reload();
      await sleep(10_000);
      assert.deepEqual([tab.chat.status, errors], ["error", [isAway ? "The reply failed." : "An error occurred."]]);
      await tab.chat.regenerate();
      await shows(tab, ["Hello", "Fine."]);
      assert.equal(tab.chat.error, undefined);
    },
  );
}

for (const [moment, afterMs] of Object.entries({ upload: 5, reply: 1_000, tool: 3_000 })) {
  timed(`a tool runs once if the page learns its user during the ${moment}`, async () => {
    const pause = new Pause();
    const site = new Site([calls(pause, "pick"), says("Red")]);
    const tab = await site.open("tab", { user: undefined });
    const { onToolCall } = tab.options;
    tab.options.onToolCall = (call, { chat }) => sleep(2_000).then(() => onToolCall(call, { chat }));
    void tab.chat.sendMessage({ text: "Pick" });
    void sleep(2_000).then(pause.release);
    await sleep(afterMs);
    tab.render({ user: "ana" });
    await shows(tab, ["Pick", "Red"], 10_000);
    await sleep(5_000);
    assert.deepEqual([site.ran, site.prompts.length, tab.chat.error], [["tab"], 2, undefined]);
  });
}

for (const [options, liveRenders] of [
  [{}, 5],
  [{ throttle: 60_000 }, 0],
  [{ experimental_throttle: 60_000 }, 0],
]) {
  timed(
    `a resumed reply renders its backlog at once, and then keeps its pace, with ${JSON.stringify(options)}`,
    async () => {
      const pause = new Pause();
      const site = new Site([[...words(...Array(200).fill("w")), pause, ...slowReply(9)]]);
      void (await site.open()).chat.sendMessage({ text: "Write" });
      await sleep(1_000);
      const rendered = new Set();
      await site.open("resumes", { ...options, onRender: ({ messages }) => rendered.add(texts(messages)[1]) });
      await sleep(1_000);
      assert.ok(rendered.size <= 4, `${rendered.size} renders`);
      pause.release();
      await sleep(4_700);
      assert.equal([...rendered].filter((text) => text?.endsWith(".")).length, liveRenders);
    },
  );
}

timed("an approval and a stop that are clicked offline are pending, and then go out by themselves", async () => {
  const site = new Site([calls("pay"), says("Paid", new Pause())]);
  const tab = await site.open();
  await tab.chat.sendMessage({ text: "Pay" });
  await sleep(1_000);
  tab.goOffline();
  await tab.chat.addToolApprovalResponse({ id: approvalOf(tab).id, approved: true });
  await soon(() => tab.chat.pending === "answer");
  await tab.reload();
  tab.isOffline = false;
  await soon(() => texts(tab.chat.messages)[1] === "Paid", 10_000);

  tab.isOffline = true;
  tab.breakStreams("silence");
  await assert.rejects(tab.chat.stop(), TypeError);
  await soon(() => tab.chat.pending === "stop" && !tab.isBusy, 10_000);
  tab.isOffline = false;
  await soon(() => tab.chat.messages[1].metadata?.interrupted === "stopped", 10_000);
  assert.deepEqual([site.ran, tab.chat.pending], [["pay"], undefined]);
});

timed("a message that fails waits for the user, and is stored once whether or not it had arrived", async () => {
  const site = new Site([]);
  const tab = await site.open();
  tab.fates.write.push("unreachable");
  await tab.chat.sendMessage({ text: "First" });
  await sleep(20_000);
  assert.deepEqual([tab.chat.pending, await site.stored()], ["message", []]);
  await tab.reload();
  assert.deepEqual([texts(tab.chat.unsent), tab.chat.messages], [["First"], []]);
  await tab.chat.resend(tab.chat.unsent[0]);

  tab.fates.write.push("lost");
  await tab.chat.sendMessage({ text: "Second" });
  await tab.chat.resend();
  await shows(tab, ["First", "Fine.", "Second", "Fine."]);

  tab.fates.write.push("signed out");
  await assert.rejects(tab.chat.queueMessage({ text: "Third" }), { statusCode: 401 });
  await soon(() => tab.chat.unsent.length === 1);
  await tab.chat.resend(tab.chat.unsent[0]);
  await shows(tab, ["First", "Fine.", "Second", "Fine.", "Third", "Fine."]);
  assert.deepEqual([site.prompts.length, tab.chat.unsent, tab.chat.pending], [3, [], undefined]);
});

timed("an unsent message stays on offer until the user resends or discards it", async () => {
  const site = new Site([]);
  const tab = await site.open();
  tab.fates.write.push("unreachable", "unreachable");
  for (const text of ["First", "Second"]) await tab.chat.sendMessage({ text });
  await tab.reload();
  await tab.chat.sendMessage({ text: "Third" });
  await tab.chat.regenerate();
  await tab.reload();
  assert.deepEqual(texts(tab.chat.unsent), ["First", "Second"]);
  tab.chat.discard(tab.chat.unsent[1]);
  await tab.reload();
  await tab.chat.resend(tab.chat.unsent[0]);
  await shows(tab, ["Third", "Fine.", "First", "Fine."]);
  assert.deepEqual(tab.chat.unsent, []);
});

timed("a message is not resent without a file that a reload has lost", async () => {
  const site = new Site([]);
  const tab = await site.open();
  const image = (filename, bytes) => {
    const url = `data:image/jpeg;base64,${randomBytes(bytes).toString("base64")}`;
    return { type: "file", mediaType: "image/jpeg", filename, url };
  };
  const files = [image("icon.jpg", 1_000), image("photo.jpg", 140_000)];
  tab.fates.write.push("unreachable");
  await tab.chat.sendMessage({ text: "Look", files });
  await tab.reload();
  await tab.chat.resend(tab.chat.unsent[0]);
  await sleep(20_000);
  assert.match(tab.chat.error.message, /^Attach photo.jpg again/);
  assert.deepEqual(await site.stored(), []);

  const [message] = tab.chat.unsent;
  await tab.chat.resend({ ...message, parts: message.parts.map((part) => (part.url === "" ? files[1] : part)) });
  await shows(tab, ["Look", "Fine."]);
  assert.deepEqual((await site.stored())[0].parts.slice(0, 2), files);
  assert.deepEqual([tab.chat.unsent, tab.chat.error], [[], undefined]);
});

timed("an upload goes on after the user has opened another chat", async () => {
  const site = new Site([]);
  const tab = await site.open();
  tab.fates.write.push("slow");
  void tab.chat.sendMessage({ text: "A photo" });
  await sleep(100);
  tab.leave();
  await sleep(2_000);
  await tab.open();
  assert.deepEqual([texts(tab.chat.messages), tab.chat.unsent], [["A photo", "Fine."], []]);
});

timed("an idle page learns that its login has expired, and that it is valid again", async () => {
  const errors = [];
  const tab = await new Site([]).open("tab", { onError: ({ statusCode }) => errors.push(statusCode) });
  tab.fates.read.push("bad gateway", "signed out", "signed out");
  await soon(() => tab.chat.error?.message === "signed_out", 10_000);
  await soon(() => tab.chat.error === undefined, 10_000);
  assert.deepEqual(errors, [401]);
});

timed("a route that knows no chat before its first message causes no error until then", async () => {
  const site = new Site([]);
  const isKnown = ({ method }) => method === "POST";
  site.routes = async (request) =>
    isKnown(request) ? App.prototype.routes.call(site, request) : new Response("not_found", { status: 404 });
  const tab = await site.open();
  await sleep(5_000);
  assert.equal(tab.chat.error, undefined);
  await tab.chat.sendMessage({ text: "Hello" });
  await soon(() => tab.chat.error?.message === "not_found");
});

timed("a stop that the route rejects is repeated only after a pause", async () => {
  const site = new Site([says("One", new Pause())]);
  const tab = await site.open();
  void tab.chat.sendMessage({ text: "Count" });
  await soon(() => tab.chat.status === "streaming");
  tab.fates.write = Array(100).fill("signed out");
  await assert.rejects(tab.chat.stop(), { statusCode: 401 });
  await sleep(10_000);
  assert.ok(tab.requests.filter(({ method }) => method === "DELETE").length <= 6);
  tab.fates.write = [];
  await soon(() => tab.chat.messages[1].metadata?.interrupted === "stopped", 10_000);
});

for (const [fate, stored] of [
  ["unreachable", ["Count", "One"]],
  ["slow", ["Count", "One", "Next", "Two"]],
  ["lost", ["Count", "One", "Next", "Two"]],
]) {
  timed(`a pending stop ends its own reply and no other, if the next message is ${fate}`, async () => {
    const next = new Pause();
    const site = new Site([says("One", new Pause()), says("Tw", next, "o")]);
    const tab = await site.open();
    void tab.chat.sendMessage({ text: "Count" });
    await soon(() => texts(tab.chat.messages)[1] === "One");
    tab.fates.write = ["bad gateway", fate];
    await assert.rejects(tab.chat.stop(), { statusCode: 502 });
    tab.breakStreams("cut");
    await soon(() => !tab.isBusy);
    void tab.chat.sendMessage({ text: "Next" });
    await sleep(10_000);
    assert.notEqual(tab.chat.pending, "stop");
    next.release();
    await sleep(3_000);
    assert.deepEqual(texts(await site.stored()), stored);
  });
}

for (const [user, next] of [
  ["ana", "ben"],
  [undefined, undefined],
]) {
  timed(`a tab's next user gets no message or approval of ${user ?? "an unnamed user"}`, async () => {
    const site = new Site([calls("pay")]);
    const tab = await site.open("tab", { user });
    await tab.chat.sendMessage({ text: "Pay" });
    await sleep(1_000);
    tab.fates.write.push("signed out", "signed out");
    await tab.chat.addToolApprovalResponse({ id: approvalOf(tab).id, approved: true });
    const secret = crypto.randomUUID();
    await assert.rejects(tab.chat.queueMessage({ text: secret }));
    await soon(() => tab.chat.pending === "answer" && tab.chat.unsent.length === 1);
    assert.equal([...storage.values()].join().includes(secret), user !== undefined);

    tab.options.user = next;
    tab.leave();
    for (const arrive of [() => tab.open(), () => tab.reload()]) {
      await arrive();
      await sleep(5_000);
      assert.deepEqual([tab.chat.unsent, site.ran], [[], []]);
    }
    tab.options.user = user;
    await tab.reload();
    assert.deepEqual(texts(tab.chat.unsent), user ? [secret] : []);
  });
}

timed("a page that learns its user after the first render still renders each change", async () => {
  const site = new Site([]);
  const tab = await site.open("tab", { user: undefined });
  tab.render({ user: "ana" });
  await sleep(1_000);
  await site.fill(2);
  await shows(tab, ["Text 0", "Text 1"], 10_000);
  await tab.chat.sendMessage({ text: "Hello" });
  assert.deepEqual([tab.chat.id, site.bodies[0].id], [site.id, site.id]);
});

timed("without `post`, each body has only the fields of 0.6.0 and of the application", async () => {
  const site = new Site([calls("pick"), says("Red"), says("Blue")]);
  const tab = await site.open("tab", { post: undefined, body: { requester: "ana" } });
  await tab.chat.sendMessage({ text: "Pick" });
  await endsWith(tab, "Red");
  await tab.chat.regenerate();
  await tab.chat.queueMessage({ text: "Thanks" });
  await endsWith(tab, "Fine.");
  const fields = new Set(site.bodies.flatMap(Object.keys));
  assert.deepEqual(fields, new Set(["id", "messages", "trigger", "messageId", "seen", "requester"]));
  assert.ok(site.bodies.every(({ requester }) => requester === "ana"));
});

for (const [name, serve] of [
  ["all messages", {}],
  ["a limit", { limit: 50 }],
  ["a limit in its own `load`", { load: (client, id) => history(client, id, { limit: 50 }) }],
  ["branches", { load: branches }],
]) {
  timed(`a turn moves under 5 KB in a chat of 1,000 messages with four photos, with ${name}`, async (t) => {
    const site = new Site([says("A"), says("B"), says("C"), calls("pay"), says("D"), calls("pick"), says("E")], {
      serve,
      options: { rewind: name === "branches" },
    });
    await site.fill(1_000, 4);
    const tab = await site.open();
    const move = async (what, reply, turn) => {
      tab.requests = [];
      await turn();
      await endsWith(tab, reply);
      await sleep(1_000);
      const sum = (bytesOf) => tab.requests.reduce((bytes, request) => bytes + bytesOf(request), 0);
      const [up, down] = [sum(({ url, body = "" }) => url.length + body.length), sum(({ received }) => received)];
      t.diagnostic(`${what}: ${up} bytes up and ${down} down, in ${tab.requests.length} requests`);
      assert.ok(up + down < 5_000, `${what} moves ${up} and ${down} bytes`);
    };
    await sleep(500);
    await move("a message", "A", () => tab.chat.sendMessage({ text: "Thanks" }));
    await move("a regenerate", "B", () => tab.chat.regenerate());
    await move("an edit", "C", () =>
      tab.chat.sendMessage({ text: "Thank you", messageId: tab.chat.messages.at(-2).id }),
    );
    await move("a request for approval", "", () => tab.chat.sendMessage({ text: "Pay" }));
    await move("an approval", "D", () => tab.chat.addToolApprovalResponse({ id: approvalOf(tab).id, approved: true }));
    await move("a tool of the page", "E", () => tab.chat.sendMessage({ text: "Pick" }));
    const stored = await site.stored();
    assert.deepEqual(
      [stored.length, texts(tab.chat.messages)],
      [1_006, texts(stored).slice(-tab.chat.messages.length)],
    );
  });
}

timed("a page posts its whole list unless it opts in, and a short list never rewinds what it omits", async () => {
  const site = new Site([], { options: { rewind: true } });
  await site.fill(6);
  const [whole, short] = [await site.open("all", { post: undefined }), await site.open("new", { poll_ms: Infinity })];
  const before = whole.chat.messages;
  await whole.chat.sendMessage({ text: "All" });
  assert.deepEqual(site.bodies[0].messages.slice(0, -1), before);

  await short.reload();
  await sleep(500);
  await site.chat.redact("m5");
  short.chat.setMessages((messages) => messages.slice(0, 6));
  await short.chat.sendMessage({ text: "Instead" });
  await soon(() => short.chat.unsent.length === 1);
  assert.equal((await site.stored()).length, 7);
});

for (const [post, limit, kept] of [
  ["new", 4, 6],
  ["all", 4, 6],
  ["new", undefined, 0],
]) {
  timed(`a page that drops all it has loaded rewinds only that, with post ${post} and limit ${limit}`, async () => {
    const site = new Site([], { options: { rewind: true }, serve: { limit } });
    await site.fill(10);
    const older = texts(await site.stored()).slice(0, kept);
    const tab = await site.open("tab", { post });
    tab.chat.setMessages([]);
    await tab.chat.sendMessage({ text: "Instead" });
    await endsWith(tab, "Fine.");
    await sleep(3_000);
    assert.deepEqual(texts(await site.stored()), [...older, "Instead", "Fine."]);
    while (tab.chat.hasOlder) await tab.chat.loadOlder().then(() => sleep(100));
    await shows(tab, [...older, "Instead", "Fine."]);
  });
}

timed("older messages load on demand, and follow the log from then on", async () => {
  const site = new Site([], { serve: { limit: 4 } });
  await site.fill(10);
  const tab = await site.open();
  const ids = () => tab.chat.messages.map(({ id }) => id).join(" ");
  await tab.chat.loadOlder();
  await soon(() => ids() === "m2 m3 m4 m5 m6 m7 m8 m9" && tab.chat.hasOlder);
  await site.chat.redact("m2");
  await site.chat.redact("m4");
  await soon(() => ids() === "m3 m5 m6 m7 m8 m9");
  await tab.chat.loadOlder();
  await soon(() => ids() === "m0 m1 m3 m5 m6 m7 m8 m9" && !tab.chat.hasOlder);
});

for (const wait_seconds of [undefined, 25]) {
  timed(`a tab at rest makes at most five requests a minute, if it ${wait_seconds ? "waits" : "polls"}`, async (t) => {
    const site = new Site([], { serve: { wait_seconds } });
    await site.fill(2);
    const tab = await site.open();
    await sleep(120_000);
    tab.requests = [];
    await sleep(600_000);
    t.diagnostic(`${tab.requests.length / 10} requests a minute`);
    assert.ok(tab.requests.length <= 50);
    await site.chat.append(said("m2", "user", "News"));
    await endsWith(tab, "News", wait_seconds ? 500 : 16_000);
  });
}

timed("after a restore, a page whose version has recurred is not current", async () => {
  const site = new Site([]);
  await site.fill(2);
  site.client.http.history ??= "the-current-history";
  // Stands for the load of a page from before the restore.
  const stale = { ...(await site.load()), messages: [said("lost", "user", "Lost")], history: "an-earlier-history" };
  const tab = await site.open("tab", { stored: stale });
  await shows(tab, ["Text 0", "Text 1"]);
  tab.requests = [];
  await sleep(10_000);
  assert.ok(tab.requests.every(({ received }) => received < 50));
});

timed("an edit whose request could not be built does not rewind the reply with the next message", async () => {
  const site = new Site([], { options: { rewind: true } });
  await site.fill(2);
  let hasToken = true;
  const tab = await site.open("tab", { body: () => (hasToken ? {} : assert.fail("no token")) });
  await sleep(1_000);
  hasToken = false;
  await tab.chat.sendMessage({ text: "Edit", messageId: "m0" });
  hasToken = true;
  await sleep(1_000);
  await tab.chat.sendMessage({ text: "Good" });
  await shows(tab, ["Text 0", "Text 1", "Good", "Fine."], 8_000);
  assert.deepEqual(texts(await site.stored()), ["Text 0", "Text 1", "Good", "Fine."]);
  assert.deepEqual(texts(tab.chat.unsent), ["Edit"]);
});

const FAILURE = [{ type: "error", error: "down" }];

/** The states in which a page shows "Secret" as stored. Each is the model's reply, and whether a poll has loaded it. */
const BEFORE_A_CLEAR = Object.entries({
  "a loaded turn": [() => says("Secret too"), true],
  "a loaded message without a reply": [() => FAILURE, true],
  "a turn that no poll has loaded": [() => says("Secret too"), false],
  "a message without a reply that no poll has loaded": [() => FAILURE, false],
});

async function clearBehindTheTab(reply, isLoaded, post) {
  const site = new Site([reply()]);
  const tab = await site.open("tab", { post });
  await sleep(500);
  const failPolls = () => (tab.fates.read = Array(50).fill("unreachable"));
  if (!isLoaded) failPolls();
  await tab.chat.sendMessage({ text: "Secret" });
  await sleep(1_000);
  failPolls();
  await site.chat.clear();
  return [site, tab];
}

for (const [state, [reply, isLoaded]] of BEFORE_A_CLEAR) {
  timed(`a page with ${state} shows the empty chat after a clear`, async () => {
    const [, tab] = await clearBehindTheTab(reply, isLoaded, "new");
    tab.fates.read = [];
    await shows(tab, []);
    assert.deepEqual([tab.chat.unsent, tab.chat.pending, tab.chat.error], [[], undefined, undefined]);
    await tab.chat.sendMessage({ text: "Hello" });
    await shows(tab, ["Hello", "Fine."]);
  });

  timed(`a page with ${state} stores nothing old in a chat that was cleared unnoticed`, async () => {
    for (const post of ["new", "all"]) {
      for (const action of ["sendMessage", "regenerate"]) {
        const [site, tab] = await clearBehindTheTab(reply, isLoaded, post);
        await (action === "regenerate" ? tab.chat.regenerate() : tab.chat.sendMessage({ text: "Hello" }));
        tab.fates.read = [];
        await sleep(3_000);
        const [stored, { messages, unsent }] = [await site.stored(), tab.chat];
        assert.doesNotMatch(JSON.stringify([stored, site.prompts.slice(1), messages, unsent]), /Secret/);
        assert.equal(texts([...stored, ...unsent]).includes("Hello"), action === "sendMessage");
        tab.close();
      }
    }
  });
}

timed("a clear during a reply empties every page, and is no error", async () => {
  const site = new Site([slowReply(30)]);
  const errors = [];
  const open = () => site.open("tab", { onError: ({ message }) => errors.push(message) });
  const tabs = [await open(), await open()];
  void tabs[0].chat.sendMessage({ text: "Secret" });
  await soon(() => tabs[1].chat.status === "streaming");
  await tabs[1].chat.queueMessage({ text: "Secret too" });
  await site.chat.clear();
  for (const tab of tabs) {
    await shows(tab, [], 10_000);
    assert.deepEqual([tab.chat.queued, tab.chat.unsent, tab.chat.error, errors], [[], [], undefined, []]);
  }
});

for (const [moment, reply, isOffline] of [
  ["before its first word", () => [new Pause(), ...says("Secret too")], false],
  ["during its first reply", () => slowReply(30), false],
  ["after its first reply, while the tab is offline", () => says("Secret too"), true],
  ["after its first reply has failed, while the tab is offline", () => new Error("down"), true],
])
  timed(`a chat that is erased ${moment} empties, and keeps the next message on offer`, async () => {
    const site = new Site([reply()]);
    const tab = await site.open();
    await sleep(500);
    if (isOffline) tab.fates.read = Array(50).fill("unreachable");
    void tab.chat.sendMessage({ text: "Secret" });
    await sleep(1_000);
    assert.equal(tab.chat.isErased, false);
    await site.chat.erase();
    tab.fates.read = [];
    await shows(tab, [], 20_000);
    assert.deepEqual([tab.chat.isErased, tab.chat.unsent, tab.chat.error], [true, [], undefined]);

    await tab.chat.sendMessage({ text: "Hello" });
    await soon(() => texts(tab.chat.unsent).join() === "Hello");
    assert.equal(tab.chat.isErased, true);
    await site.client.put(site.id);
    await soon(() => !tab.chat.isErased, 20_000);
    await tab.chat.resend(tab.chat.unsent[0]);
    await shows(tab, ["Hello", "Fine."]);
  });

for (const comeback of ["reconnects", "reloads", "writes", "regenerates"])
  timed(`a tab that was offline during a clear and a new turn stores nothing old when it ${comeback}`, async () => {
    const site = new Site([says("Secret"), slowReply(30)]);
    const tab = await site.open();
    await tab.chat.sendMessage({ text: "Secret" });
    void tab.chat.sendMessage({ text: "Secret too" });
    await soon(() => tab.chat.status === "streaming");
    await tab.chat.queueMessage({ text: "Secret in the queue" });
    await soon(() => tab.chat.queued.length === 1);
    tab.goOffline();
    await site.chat.clear();
    await (await site.open("other")).chat.sendMessage({ text: "New" });
    await sleep(5_000);
    if (comeback === "reloads") tab.leave();
    tab.isOffline = false;
    if (comeback === "reloads") await tab.reload();
    if (comeback === "writes") await tab.chat.sendMessage({ text: "Hello" });
    if (comeback === "regenerates") await tab.chat.regenerate();
    await soon(() => !tab.isBusy && texts(tab.chat.messages)[0] === "New", 60_000);
    const { messages, queued, unsent } = tab.chat;
    const events = await all(site.chat.events());
    assert.doesNotMatch(JSON.stringify([events, site.prompts.slice(2), messages, queued, unsent]), /Secret/);
  });

timed("an approval that was given offline does not reach a cleared chat", async () => {
  const site = new Site([calls("pay")]);
  const tab = await site.open();
  await tab.chat.sendMessage({ text: "Pay" });
  await sleep(1_000);
  tab.goOffline();
  await tab.chat.addToolApprovalResponse({ id: approvalOf(tab).id, approved: true });
  await site.chat.clear();
  tab.isOffline = false;
  await shows(tab, []);
  assert.deepEqual([site.ran, await site.stored(), tab.chat.pending], [[], [], undefined]);
});

timed("a message that the route has answered without `turn` stays on the page, and can be edited", async () => {
  const site = new Site([]);
  const refusal = () => ReadableStream.from([{ type: "start", messageId: "refusal" }, ...words("No")]);
  site.post = () => ai.createUIMessageStreamResponse({ stream: refusal() });
  const tab = await site.open();
  await tab.chat.sendMessage({ text: "Bad" });
  await sleep(3_000);
  await shows(tab, ["Bad", "No"]);
  delete site.post;
  await tab.chat.sendMessage({ text: "Good", messageId: tab.chat.messages[0].id });
  assert.deepEqual(texts(await site.stored()), ["Good", "Fine."]);
});
