// Two tabs act at random, leave and reload, while their networks fail. Once the faults end:
//
// - Whatever a user did is stored, or is visibly unsent. Sent again, it is stored once.
// - No tool has run twice unless its user asked for that, or a page without tokens would repeat it in 0.6.0 too.
// - No call of the page's own tool is left without a result.
// - Each tab shows the transcript, and can go on.
//
// Every third walk uses the Vue composable instead of the React hook.
// `SEEDS` is the number of walks. `FASTPACA_SEED` replays one, and prints what happens in it.

import assert from "node:assert/strict";
import { before, test } from "node:test";

import { Fastpaca } from "fastpaca";
import { history } from "fastpaca/ai-sdk";

import { App, calls, says, use } from "./sdk-app.js";
import { asReleased, FATES, Tab, VueTab } from "./sdk-browser.js";
import { all, fp, KEY, picker } from "./support.js";
import { onVirtualTime, sleep, within } from "./virtual-time.js";

const STEPS = 25;
const PAUSES_MS = [10, 40, 150, 400, 900, 1_500, 6_000];
/** An upload that hangs takes about a minute to count as lost. */
const RECOVERY_MS = 150_000;

const textOf = ({ parts }) =>
  parts.map((part) => part.text ?? (part.toolCallId ? `[${part.type} ${part.state}]` : "")).join("");
const listOf = (messages) => messages.map(textOf).filter(Boolean).join(" | ");
const postsOf = (tab) => tab.requests.filter(({ body }) => body && JSON.parse(body).trigger !== "queue-message");

class Walk {
  trace = [];
  /** What the users wrote, the model's calls, and the runs of the two tools. */
  said = [];
  replies = [];
  located = [];
  paid = [];
  /** The pending calls that a user has chosen to run, although they may be the other tab's. */
  released = new Set();
  isEnding = false;
  #count = 0;
  #began = Date.now();

  constructor(seed) {
    const pick = (this.pick = picker(Math.imul(seed, 0x2c1b3c6d)));
    this.setup = {
      post: pick(["new", "new", "all", undefined]),
      limit: pick([undefined, undefined, 6]),
      wait_seconds: pick([undefined, 20]),
      rewind: pick([false, false, true]),
      hasOldRoutes: pick([false, false, false, true]),
      repeatsCallIds: pick([false, false, true]),
      usesVue: seed % 3 === 0,
    };
    const { post, limit, wait_seconds, rewind, hasOldRoutes, usesVue } = this.setup;
    this.fp = new Fastpaca(fp.url, KEY);
    const app = (this.app = new App([], { fp: this.fp, options: { rewind }, serve: { limit, wait_seconds } }));
    app.model.doStream = async (call) => ({ stream: ReadableStream.from(this.reply(call)) });
    app.tools.pay.execute = (_, { toolCallId }) => (this.paid.push(toolCallId), "paid");
    const site = {
      id: app.id,
      load: () => history(this.fp, app.id, { limit }),
      routes: async (request) => this.traced(hasOldRoutes ? await asReleased(request) : request),
    };
    this.tabs = ["A", "B"].map((name) => {
      const onToolCall = (call, view, page) => call.toolName === "pick" && this.locate(name, call, view, page);
      return Object.assign(new (usesVue ? VueTab : Tab)(site, { post, onToolCall }), { name });
    });
    this.note(JSON.stringify(this.setup));
  }

  note(...words) {
    this.trace.push([((Date.now() - this.#began) / 1000).toFixed(3), ...words].join(" "));
    if (process.env.FASTPACA_SEED) console.log(this.trace.at(-1));
  }

  async traced(request) {
    const body = request.method === "POST" ? await request.clone().json() : undefined;
    const response = await this.app.routes(request);
    if (request.method !== "GET")
      this.note("  route:", request.method, body?.trigger, body && listOf(body.messages.slice(-2)), response.status);
    return response;
  }

  /** The model. The first word of a message says what it does. */
  async *reply({ prompt, abortSignal }) {
    const asked = prompt.findLast(({ role }) => role === "user").content.at(-1).text;
    const results = prompt.length - 1 - prompt.findLastIndex(({ role }) => role === "user");
    const reply = { asked, isOver: false };
    this.replies.push(reply);
    const [start, delta, ...end] = says("w ");
    yield start;
    const goesOn = () => asked.startsWith("long") && (reply.mustStop || !this.isEnding);
    for (let word = 0; !abortSignal.aborted && (word < 3 || goesOn()); word++) {
      yield delta;
      await sleep(word < 3 ? 120 : 4_500);
    }
    reply.isOver = true;
    abortSignal.throwIfAborted();
    const tool = { pay: ["pay"], pick: ["pick"], twice: ["pick", "pick"] }[asked.split("-")[0]]?.[results / 2];
    if (tool === undefined) return yield* end;
    const number = ++this.#count;
    // An ID recurs only within a message. The SDK itself would give a result to the oldest message with that ID.
    const id = tool === "pick" && this.setup.repeatsCallIds ? asked : `call-${number}`;
    yield* [end[0], ...calls({ ...use(tool, id), input: JSON.stringify({ number }) })];
  }

  /** The page's own tool. */
  async locate(name, { toolCallId, input }, view, page) {
    const run = { number: input.number, name, page };
    const isStreamed = ["submitted", "streaming"].includes(view.chat.status);
    if (isStreamed && !this.setup.post) this.forgetInterrupted(name, input.number);
    const lastPost = postsOf(this.tabs.find((tab) => tab.name === name)).at(-1);
    this.located.push(run);
    this.note(name, "runs the tool for", input.number);
    await sleep(200);
    run.isInDoubt = isStreamed
      ? this.isInDoubt(name, lastPost, view.chat.messages)
      : this.released.has(name + input.number);
    run.isDone = !page.isOver;
    if (run.isDone) await view.chat.addToolOutput({ tool: "pick", toolCallId, output: input.number });
  }

  get hasTokens() {
    return this.setup.post && !this.setup.hasOldRoutes;
  }

  /** Allows the tab to restart a tool that a reload has ended. */
  forgetInterrupted(name, number) {
    const isInterrupted = (run) => run.name === name && run.number === number && !run.isDone && run.page.isOver;
    this.located = this.located.filter((run) => !isInterrupted(run));
  }

  /** As in 0.6.0, a tab without tokens or a response takes the open reply to the other tab's equal request for its own. */
  isInDoubt(name, lastPost, messages) {
    if (this.hasTokens || lastPost.received > 0 || ["bad gateway", "signed out"].includes(lastPost.fate)) return false;
    const hasRequested = (tab, id) =>
      (tab.name === name ? [lastPost] : postsOf(tab)).some(({ body }) => JSON.parse(body).messages.at(-1).id === id);
    return messages.slice(-2).some(({ id }) => this.tabs.every((tab) => hasRequested(tab, id)));
  }

  write(tab, kind, messageId) {
    this.said.push({ tab, messageId, at: Date.now(), text: `${kind}-${++this.#count}.` });
    return { text: this.said.at(-1).text };
  }

  showsAsUnsent({ chat }, text) {
    const failed = chat.pending === "message" ? chat.messages : [];
    return [...chat.unsent, ...failed].some((message) => textOf(message) === text);
  }

  /** A user gives a message up by discarding or editing it. */
  giveUp(tab, message) {
    for (const said of this.said.filter((each) => each.tab === tab)) said.isGivenUp ||= textOf(message) === said.text;
  }

  say(tab, kind) {
    const message = this.write(tab, kind);
    if (tab.isBusy) return void tab.chat.queueMessage(message).catch(() => {});
    void tab.chat.sendMessage(message);
  }

  resend(tab, message) {
    if (message === undefined && tab.chat.pending === "tool") {
      const { number } = tab.chat.messages.at(-1).parts.at(-1).input;
      this.forgetInterrupted(tab.name, number);
      if (!this.hasTokens) this.released.add(tab.name + number);
    }
    void tab.chat.resend(message);
  }

  userActions = {
    ...Object.fromEntries(["say", "long", "pay", "pick", "twice"].map((kind) => [kind, (tab) => this.say(tab, kind)])),
    stop: (tab) => {
      if (!tab.isBusy) return;
      const reply = this.replies.at(-1);
      const asked = tab.chat.messages.findLast(({ role }) => role === "user");
      if (tab.chat.status === "streaming" && asked && reply.asked === textOf(asked)) reply.mustStop = true;
      tab.chat.stop().catch(() => {});
    },
    regenerate: (tab) => {
      if (tab.isBusy || tab.chat.messages.at(-1)?.role !== "assistant" || tab.chat.messages.at(-2)?.role !== "user")
        return;
      void tab.chat.regenerate();
    },
    edit: (tab) => {
      const edited = tab.chat.messages.findLast(({ role }) => role === "user");
      if (tab.isBusy || edited === undefined) return;
      this.giveUp(tab, edited);
      // The page may not have rendered the previous edit of this message yet, or the message after it.
      for (const said of this.said.filter((each) => each.tab === tab))
        said.isGivenUp ||= said.messageId === edited.id || Date.now() - said.at <= PAUSES_MS[0];
      void tab.chat.sendMessage({ ...this.write(tab, "edit", edited.id), messageId: edited.id });
    },
    resend: (tab) => this.resend(tab, tab.chat.unsent[0]),
    discard: (tab) => {
      const [message] = tab.chat.unsent;
      if (message === undefined) return;
      this.giveUp(tab, message);
      tab.chat.discard(message);
    },
    "load older": (tab) => void (this.setup.hasOldRoutes || tab.chat.loadOlder()),
  };

  worldActions = {
    leave: (tab) => tab.leave(),
    reload: (tab) => tab.reload(),
    offline: (tab) => tab.goOffline(),
    "failing poll": (tab) => tab.fates.read.push(this.pick(FATES)),
    ...Object.fromEntries(["cut", "silence", "close early"].map((how) => [how, (tab) => tab.breakStreams(how)])),
    ...Object.fromEntries(FATES.map((fate) => [fate, (tab) => tab.fates.write.push(fate)])),
  };

  async step() {
    const { pick, tabs, userActions, worldActions } = this;
    const tab = pick([tabs[0], tabs[0], tabs[0], tabs[1]]);
    const actions = pick([userActions, userActions, userActions, worldActions, worldActions]);
    const name = pick(Object.keys(actions));
    if (pick([true, false])) tab.isOffline = false;
    if (!tab.chat) await tab.open();
    const asked = tab.chat.messages.at(-1)?.parts.find(({ state }) => state === "approval-requested");
    const approves = asked && actions === userActions && !tab.isBusy && name !== "say";
    this.note(tab.name, approves ? "approve" : name, "::", this.describe(tab));
    if (approves) {
      tab.approved = asked.toolCallId;
      void tab.chat.addToolApprovalResponse({ id: asked.approval.id, approved: true });
    } else await actions[name](tab);
    await sleep(pick(PAUSES_MS));
  }

  describe({ chat: { status, pending, error, messages, unsent } }) {
    return `${status} ${pending ?? ""} ${error?.message ?? ""} "${listOf(messages.slice(-4))}" ${listOf(unsent)}`;
  }

  /** What is still wrong. */
  async faults() {
    const faults = [];
    const { messages, queued = [], due } = await history(this.fp, this.app.id);
    const events = await all(this.fp.events(this.app.id)).catch(() => []);
    const everything = JSON.stringify([events, queued]);
    const last = messages.at(-1);
    const open = last?.role === "assistant" && !last.metadata?.interrupted ? last.parts : [];
    const isPending = (kind) => this.tabs.some(({ chat }) => chat.pending === kind);

    if (this.replies.some(({ isOver }) => !isOver)) faults.push("a reply goes on, although it was stopped");
    if (due && !isPending("message")) faults.push("a queued message gets no reply");
    if (open.some(({ state }) => state === "input-available") && !this.tabs.some(({ chat }) => chat.pending))
      faults.push("a tool of the page gets no result");
    for (const { tab, text, isGivenUp } of this.said)
      if (!isGivenUp && !everything.includes(text) && !this.showsAsUnsent(tab, text)) faults.push(`${text} is lost`);
    for (const tab of this.tabs.filter(({ chat }) => chat.pending === undefined)) {
      const [shown, stored] = [tab.chat.messages, messages].map((list) => listOf(list.map(withoutLateResults)));
      const isCurrent = this.setup.limit ? stored.endsWith(shown) && (shown || !stored) : shown === stored;
      if (tab.isBusy || !isCurrent) faults.push(`${tab.name} shows ${this.describe(tab)}, and the log has "${stored}"`);
      const isAsked = ({ toolCallId, state }) => toolCallId === tab.approved && state === "approval-requested";
      if (open.some(isAsked) && !tab.chat.error) faults.push(`the approval of ${tab.name} is lost`);
    }
    return faults;
  }

  async settle() {
    const isSettled = async () => (await this.faults()).length === 0;
    await within(RECOVERY_MS, async () => (await isSettled()) && (await sleep(5_000), isSettled()), 2_000);
    for (const tab of this.tabs) this.note(tab.name, "rests ::", this.describe(tab));
    assert.deepEqual(await this.faults(), []);
  }

  async run() {
    for (const tab of this.tabs) await tab.open();
    for (let step = 0; step < STEPS; step++) await this.step();
    this.isEnding = true;
    for (const tab of this.tabs) {
      Object.assign(tab, { isOffline: false, fates: { write: [], read: [] } });
      if (!tab.chat) await tab.open();
    }
    await this.settle();

    for (const tab of this.tabs) {
      // The first attempt may find that the page was stale.
      for (let attempt = 0; attempt < 10 && (tab.chat.pending || tab.chat.unsent.length > 0); attempt++) {
        this.resend(tab, tab.chat.pending ? undefined : tab.chat.unsent[0]);
        await sleep(3_000);
        await this.settle();
      }
      assert.deepEqual([tab.chat.pending, tab.chat.unsent], [undefined, []]);
      const { text } = this.write(tab, "last");
      await tab.chat.sendMessage({ text });
      await this.settle();
      assert.ok(listOf(await this.app.stored()).endsWith(`${text} | w w w `), `${tab.name} cannot go on`);
    }
    await this.checkOnce();
    return this.trace;
  }

  async checkOnce() {
    const assertDistinct = (list) => assert.deepEqual(list, [...new Set(list)]);
    assertDistinct(this.paid);
    assertDistinct(this.located.map(({ name, number }) => name + number));
    assertDistinct(this.located.filter(({ isInDoubt }) => !isInDoubt).map(({ number }) => number));
    const messages = await this.app.stored();
    assertDistinct(messages.filter(({ role }) => role === "user").map(({ id }) => id));
    for (const { type, state, input, output } of messages.flatMap(({ parts }) => parts))
      if (type === "tool-pick" && state === "output-available") assert.equal(output, input.number);
  }
}

/** A page keeps a result for a stopped reply until its next message. */
function withoutLateResults(message) {
  return message.metadata?.interrupted ? { parts: message.parts.filter(({ toolCallId }) => !toolCallId) } : message;
}

function walk(seed) {
  return onVirtualTime(seed, async () => {
    const walk = new Walk(seed);
    try {
      return await walk.run();
    } finally {
      for (const tab of walk.tabs) tab.close();
      await sleep(10);
    }
  });
}

// The client warns of windows with interrupted calls.
console.warn = () => {};

// A first turn loads modules, which takes real time.
before(async () => {
  const app = new App([]);
  await (await app.page()).ask("Hello");
  await app.settled();
});

const { FASTPACA_SEED, SEEDS = 3 } = process.env;
const seeds = FASTPACA_SEED ? [Number(FASTPACA_SEED)] : Array.from({ length: SEEDS }, (_, at) => at + 1);
for (const seed of seeds) test(`two tabs end with the log, with FASTPACA_SEED=${seed}`, () => walk(seed));

test("a seed replays", { skip: Boolean(FASTPACA_SEED) }, async () => assert.deepEqual(await walk(4), await walk(4)));
