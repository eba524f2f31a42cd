// Runs random chats twice, with the plain SDK and with Fastpaca. The model's inputs, the tools that ran and the page
// must be equal, apart from the differences that the guide names. In a small context, the model gets a part of that
// input, and rejects what is too large. The application has guards, its user queues messages, Fastpaca has outages,
// and the server and workers are killed. `SEEDS=100` runs more, and `FASTPACA_SEED=7` replays one. `OUTAGE_SECONDS=30`
// makes outages last up to that long.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Fastpaca } from "fastpaca";

import { App, calls, Pause, says, texts, thinks, use, visible, words } from "./sdk-app.js";
import * as ai from "./sdk-version.js";
import { all, freePort, KEY, node, picker, proxy, until } from "./support.js";

const ACTIONS = 18;
/** A chat begins with enough turns to fill the small context. */
const FIRST_TURNS = 7;
const SMALL_CONTEXT = 2_000;
const MARKER = /messages? .{0,30}omitted/i;
const seeds = process.env.FASTPACA_SEED
  ? [Number(process.env.FASTPACA_SEED)]
  : Array.from({ length: Number(process.env.SEEDS ?? 2) }, (_, at) => at + 1);

const OUTAGE_MAX_MS = 1000 * Number(process.env.OUTAGE_SECONDS ?? 0.3);

const server = node({ after }, await freePort(), { FASTPACA_TOKEN_ESTIMATOR: "chars:4" });
await server.start();

/**
 * The route masks a card in what the user says, a transform a key in what the model says, and a middleware a name. A
 * secret of only three letters would occur in the SDK's random IDs.
 */
const mask = (json) => json.replaceAll("CARD", "card");
function guarded(call) {
  const transform = (part, out) =>
    out.enqueue(part.type === "text-delta" ? { ...part, text: part.text.replaceAll("A_KEY", "a_key") } : part);
  const transformParams = ({ params }) => ({
    ...params,
    prompt: JSON.parse(JSON.stringify(params.prompt).replaceAll("NAME", "name")),
  });
  const model = ai.wrapLanguageModel({ model: call.model, middleware: { transformParams } });
  const experimental_transform = () => new TransformStream({ transform });
  return ai.toUIMessageStream({ stream: ai.streamText({ ...call, model, experimental_transform }).stream });
}

/** Texts and call IDs collide on purpose. */
async function run(t, seed, setup) {
  const { isPlain } = setup;
  const pick = picker(seed);
  const text = (secret = "A_KEY") => pick(["Yes", "Yes", "NAME", secret, " \u{1F600}\n"]) + " well".repeat(80);
  const tool = () => pick(["look", "pay", "pay", "pick", "crash", "load", "query"]);
  // The plain SDK confuses calls that share an ID if one of them needs an approval or the page's result. Its
  // older versions always do.
  let count = 0;
  const call = (name, at) =>
    use(name, ["pay", "pick"].includes(name) || !ai.isAtLeast("7.1") ? `own-${++count}` : `call-${at}`);
  const responses = [
    () => says(text()),
    () => says(text(), text()),
    () => [...thinks("Hm"), ...says(text())],
    () => calls(call(tool(), "a")),
    () => [...words(text()), ...calls(call(tool(), "a"), call(tool(), "b"))],
    () => [...thinks("Hm"), ...calls(call(tool(), "b"))],
    () => new Error("overloaded"),
  ];
  const forced = [];
  // Most requests reach the same process, and what another one remembers is out of date.
  let isDown = false;
  const relay = await proxy(t, () => (isDown ? "down" : undefined), server.url);
  const usual = new Fastpaca(relay.url, KEY);
  const other = new Fastpaca(relay.url, KEY);
  const nextClient = [];
  // For the choices that the plain SDK does not have.
  const pickOwn = picker(-seed);
  const duringTool = [];
  const app = new App(() => forced.shift() ?? pick(responses)(), {
    ...setup,
    fp: new Fastpaca(server.url, KEY),
    mask,
    stream: guarded,
    during: () => duringTool.shift()?.(),
    client: () => nextClient.shift() ?? pickOwn([usual, usual, usual, other]),
  });
  let page = await app.page();

  const shown = (role) => visible(page.messages).filter((message) => !role || message.role === role);
  const ask = () => page.ask(text("CARD"));
  const actions = {
    ask,
    askAgain: ask,
    regenerate: () => page.regenerate({ messageId: pick(shown()).id }),
    edit: () => page.sendMessage({ text: text("CARD"), messageId: pick(shown("user")).id }),
    reload: async () => (page = await app.page({ messages: page.messages })),
    async stop() {
      const pause = new Pause();
      forced.push(says("Once upon", pause));
      const asked = ask();
      await pause.reached;
      await page.shows("Once upon");
      await Promise.all([app.stop(), asked]);
    },
    /** The plain SDK gets the message after the turn. Here, a worker and two kinds of pages compete for its reply. */
    async queue() {
      const pause = new Pause();
      const queued = `Then pay by CARD, order ${++count}`;
      forced.push(says("Wait", pause), calls(call("look", "a")), says(text()));
      const asked = ask();
      await pause.reached;
      if (!isPlain) await app.enqueue(queued);
      pause.release();
      await Promise.all([asked, app.settled()]);
      if (isPlain) return page.ask(queued);

      const messages = await app.stored();
      const resent = { id: app.id, messages, trigger: "submit-message", messageId: messages.at(-1).id };
      const bodies = [
        { id: app.id, trigger: "reply-to-queue" },
        resent,
        { ...resent, seen: messages.map(({ id }) => id) },
      ];
      const compete = async (list) =>
        (await Promise.allSettled(list.map((body) => app.post(body))))
          .map(({ reason }) => reason?.status ?? 200)
          .sort();
      let during;
      duringTool.push(async () => (during = await compete(bodies)));
      const first = await compete([pickOwn(bodies), pickOwn(bodies)]);
      await app.settled();
      assert.deepEqual(
        [first, during, await compete(bodies)],
        [
          [200, 409],
          [409, 409, 409],
          [409, 409, 409],
        ],
      );
      await actions.reload();
    },
    /** The message waits for a tool of the page. The plain SDK gets it together with the result. */
    async queueBehindCall() {
      const queued = `Then pay by CARD, order ${++count}`;
      forced.push([...words(text()), ...calls(call("pick"))], says(text()));
      await ask();
      await app.settled();
      if (isPlain) page = await app.page({ messages: page.messages, sendsAutomatically: false });
      else await app.enqueue(queued);
      await page.answer("Yes");
      await (isPlain ? page.ask(queued) : page.idle());
      await app.settled();
      assert.deepEqual(page.errors, []);
      await actions.reload();
    },
    /** It begins while a tool runs. */
    async outage() {
      forced.push(calls(call("look", "a")));
      if (!isPlain)
        duringTool.push(() => {
          isDown = true;
          relay.cut();
          void sleep(pickOwn([0.2, 0.5, 1]) * OUTAGE_MAX_MS).then(() => (isDown = false));
        });
      await ask();
    },
    async killServer() {
      forced.push(calls(call("look", "a")));
      let restarted;
      if (!isPlain) duringTool.push(() => server.kill().then(() => void (restarted = server.start())));
      await ask();
      await restarted;
    },
    /** A worker is cut off while the model reads a result, and another takes the next turn. The plain SDK has an error. */
    async killWorker() {
      const pause = new Pause();
      forced.push(calls(call("look", "a")), isPlain ? new Error("killed") : [pause]);
      if (isPlain) {
        await ask();
        page.errors.length = 0;
        return ask();
      }
      let isDead = false;
      const link = await proxy(t, () => (isDead ? "down" : undefined), server.url);
      nextClient.push(new Fastpaca(link.url, KEY));
      const asked = ask();
      await pause.reached;
      // The page gets only what is stored. A result that waited for the model would never arrive.
      await until(() => page.calls("output-available").length > 0);
      isDead = true;
      link.cut();
      await app.chat.stop();
      await actions.reload();
      await ask();
      // It runs in this process, so it ends only when it learns of the stop.
      isDead = false;
      await asked;
    },
    /** The plain SDK would run everything again, so only Fastpaca gets this request. */
    async repeat() {
      const body = app.bodies.at(-1);
      const isEdit =
        body.trigger === "regenerate-message" ||
        body.messages.some(({ id, role }) => role === "user" && id === body.messageId);
      if (!isPlain && !isEdit) await assert.rejects(app.post(body), { status: 409 });
    },
  };

  /** Does what the page is waiting for, until the model has had the last word. */
  async function finishTurn() {
    for (;;) {
      await page.idle();
      await app.settled();
      if (page.errors.length > 0) {
        assert.deepEqual(page.errors.splice(0), ["An error occurred."]);
        await (pick([true, false]) ? page.sendMessage() : page.regenerate());
      } else if (page.calls("approval-requested").length > 0) {
        // The plain SDK 7.0.0 never completes a denied call.
        await page.decide(pick([true, true, false]) || (ai.isAtLeast("7") && !ai.isAtLeast("7.1")), "Because");
      } else if (page.calls("input-available").length > 0) {
        await page.answer(text("NAME"));
      } else {
        return;
      }
    }
  }

  const trace = [];
  for (let step = 0; step < ACTIONS; step++) {
    const action = step < FIRST_TURNS ? "ask" : step === FIRST_TURNS ? "queue" : pick(Object.keys(actions));
    await actions[action]();
    await finishTurn();
    if (!isPlain) await app.assertShows(page);
    const log = isPlain ? "" : JSON.stringify(await all(app.chat.events()));
    assert.doesNotMatch(log, /CARD|A_KEY/);
    assert.doesNotMatch(JSON.stringify(app.prompts), /CARD|A_KEY|NAME/);
    const isChanged = isPlain ? undefined : JSON.stringify(await app.chat.messages()).includes('"receipt":"changed"');
    trace.push({
      step,
      action,
      isChanged,
      texts: texts(shown()),
      prompts: app.prompts.splice(0),
      ran: app.ran.toSorted(),
      page: shown(),
    });
  }
  return trace.map(comparable);
}

/**
 * Without random IDs, cache breakpoints, the numbers that make call IDs unique, the order of one step's results, and
 * the server's words before the reason of a denial.
 */
function comparable(step) {
  const isBreakpoint = (value) => value?.anthropic && !value.anthropic.signature;
  for (const { role, content } of step.prompts.flat())
    if (role === "tool") content.sort((a, b) => a.toolCallId.localeCompare(b.toolCallId));
  const json = JSON.stringify(step, (name, value) =>
    name === "id" || name === "approvalId" || isBreakpoint(value) ? undefined : value,
  );
  return JSON.parse(
    mask(json)
      .replace(/(call-[ab])_\d+/g, "$1")
      .replaceAll("The user did not allow this call.\\n\\n", ""),
  );
}

/** Reasoning that followed a denial, or results in another order, is bound to a request that is not repeated. */
function withoutReasoning(step) {
  const without = (message) =>
    message.role === "assistant"
      ? { ...message, content: message.content.filter(({ type }) => type !== "reasoning") }
      : message;
  return { ...step, prompts: step.prompts.map((prompt) => prompt.map(without)) };
}

/** What a cut leaves of the parts that it keeps. It may shorten a long message of the assistant. */
function partsOf(prompt) {
  const describe = (role, { type, text, toolName }) =>
    JSON.stringify([role, type, role === "user" ? text : text?.slice(0, 8), toolName]);
  return prompt.flatMap(({ role, content }) => [content].flat().map((part) => describe(role, part)));
}

function assertIsCutFrom(prompt, whole) {
  const parts = partsOf(prompt).filter((part) => !MARKER.test(part));
  const all = partsOf(whole);
  const users = (list) => list.filter((part) => part.startsWith('["user"'));
  // For an unknown model, user messages that a cut has made neighbours are joined, with the marker between them.
  const { content } = prompt.at(-1);
  const last = { ...prompt.at(-1), content: content.slice(content.findIndex(({ text }) => MARKER.test(text)) + 1) };
  assert.deepEqual(
    [users(parts)[0], users(parts).at(-1), prompt[0], last],
    [users(all)[0], users(all).at(-1), whole[0], whole.at(-1)],
  );
  let from = 0;
  for (const part of parts) assert.ok((from = all.indexOf(part, from) + 1) > 0, part);
}

for (const seed of seeds) {
  test(`a random chat is the same as with the plain SDK: FASTPACA_SEED=${seed}`, async (t) => {
    const expected = await run(t, seed, { isPlain: true });
    for (const [at, { isChanged, ...step }] of (await run(t, seed, seed % 2 ? {} : { context: 50_000 })).entries()) {
      assert.deepEqual(...[step, expected[at]].map((each) => (isChanged ? withoutReasoning(each) : each)));
    }
    const small = await run(t, seed, { context: SMALL_CONTEXT });
    assert.match(JSON.stringify(small), MARKER);
    for (const [at, { isChanged: _, ...step }] of small.entries()) {
      assert.deepEqual(
        { ...step, prompts: step.prompts.length },
        { ...expected[at], prompts: expected[at].prompts.length },
      );
      step.prompts.forEach((prompt, number) => assertIsCutFrom(prompt, expected[at].prompts[number]));
    }
  });
}
