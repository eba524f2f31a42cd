// What a reply records of its steps, and the console's search, against the requests that the model has received.
// `SEEDS=100` runs more random agents, and `FASTPACA_SEED=7` replays one.

import assert from "node:assert/strict";
import { test } from "node:test";

import { stepsOf } from "./console/steps.js";
import { findWord } from "./console/verdict.js";
import { App, calls, says, thinks, words } from "./sdk-app.js";
import * as ai from "./sdk-version.js";
import { all, picker } from "./support.js";

const seeds = process.env.FASTPACA_SEED
  ? [Number(process.env.FASTPACA_SEED)]
  : Array.from({ length: Number(process.env.SEEDS ?? 1) }, (_, at) => at + 1);
const inputSchema = ai.jsonSchema({ type: "object" });
const use = (toolName, input = {}) => ({
  type: "tool-call",
  toolCallId: crypto.randomUUID(),
  toolName,
  input: JSON.stringify(input),
});
const stream = (call) =>
  ai.toUIMessageStream({ stream: ai.streamText({ ...call, stopWhen: ai.isStepCount(200) }).stream });
const newest = async (app) => (await all(app.chat.events())).at(-1);

test("a reply records each step's tokens through an approval, and neither page nor model receives them", async () => {
  const app = new App([calls("look"), calls("pay"), calls(use("look")), says("Paid")], { context: 50_000 });
  const page = await app.page();
  await page.ask("Pay");
  await page.decide(true);
  await page.shows("Paid");
  await page.idle();
  await app.assertShows(page);
  const reply = await newest(app);
  const figures = app.bills.map((bill) => [bill, bill >> 1]);
  assert.deepEqual(reply.metadata.window.steps.tokens, figures);
  const sent = [await app.chat.sent(reply.seq), await app.chat.sent(reply.seq, { step: "last" })];
  assert.deepEqual(
    sent.map(({ status, billed_tokens, cached_tokens }) => [status, billed_tokens, cached_tokens]),
    [
      ["first_step_only", ...figures[0]],
      ["recorded", ...figures[3]],
    ],
  );
  assert.equal(sent[1].input_tokens, null, "the estimate lacks the earlier steps");
  await page.ask("Thanks");
  assert.doesNotMatch(JSON.stringify([page.messages, await app.stored(), app.prompts]), /_tokens|whole_steps/);
});

test("the record of a long run is bounded, and keeps its highest bill", async () => {
  let left = 102;
  const app = new App(() => (left-- > 0 ? calls(use("look")) : says("Done")), { context: 3_000, stream });
  app.tools = { look: { inputSchema, execute: () => "Seven are left. ".repeat(5) } };
  await (await app.page()).ask("Look");
  await app.settled();
  const { count, entries } = stepsOf(await newest(app));
  const highest = entries.map(({ from, to }) => Math.max(...app.bills.slice(from - 1, to)));
  assert.deepEqual([count, entries.length, entries.map(({ billed }) => billed)], [103, 52, highest]);
});

test("the console marks a cut at each step whose input has shrunk", () => {
  const tokens = [
    [500, 0],
    [900, 0],
    [600, 0],
    [null, null],
    [400, 0],
  ];
  const parts = tokens.map(() => ({ type: "step-start" }));
  const { entries } = stepsOf({ parts, metadata: { window: { steps: { count: 5, span: 1, tokens } } } });
  assert.deepEqual(
    entries.filter(({ isCut }) => isCut).map(({ from }) => from),
    [3],
  );
});

test("steps that the adapter has not prepared, or that the application has changed, claim no request", async () => {
  const prepareStep = ({ stepNumber, messages }) => (stepNumber > 0 ? { messages: messages.slice(-2) } : undefined);
  for (const [context, status] of [
    [undefined, "first_step_only"],
    [50_000, "changed"],
  ]) {
    const app = new App([calls("look"), says("Seven")], { context, options: { prepareStep, model: "test" } });
    await (await app.page()).ask("Look");
    await app.settled();
    assert.equal((await app.chat.sent(2, { step: "last" })).status, status);
  }
});

test("the console is not certain of a preliminary output, nor of the reason for a denial", () => {
  const ranges = [{ from_seq: 1, to_seq: 1, state: "whole", reasons: [] }];
  const sent = { format: "ai-sdk", summaries: [], events: [], ranges };
  const call = { type: "tool-pay", toolCallId: "c1", input: {} };
  for (const part of [
    { ...call, state: "output-available", output: "E4711", preliminary: true },
    { ...call, state: "output-denied", approval: { id: "a1", approved: false, reason: "E4711" } },
  ]) {
    const log = { events: [{ seq: 1, role: "assistant", parts: [part] }], isWhole: true };
    const reply = { seq: 2, role: "assistant", parts: [], metadata: {} };
    assert.equal(findWord({ sent, reply, isLast: false, log }, /E4711/).verdict, "perhaps");
  }
});

for (const seed of seeds) {
  test(`no yes or no of the console contradicts a random agent's requests: FASTPACA_SEED=${seed}`, async (t) => {
    t.mock.method(console, "warn", () => {});
    const pick = picker(seed);
    const known = [];
    const fresh = () => (known.push(`w${known.length}x`), known.at(-1));
    // An old word returns now and then, so that a word may be both left out and sent.
    const word = () => (known.length > 0 && pick([0, 0, 0, 1]) ? pick(known) : fresh());
    const text = (size) => [word(), word(), word()].join(" and so on".repeat(size) + " ");
    /** The request of each response, by the word with which that begins. */
    const requests = new Map();
    let left = 0;
    const respond = () => {
      if (pick([...Array(14).fill(0), 1])) return Object.assign(new Error("E4711"), { status: 400 });
      const mark = fresh();
      requests.set(mark, app.lastPrompt);
      const begin = [...(pick([0, 0, 1]) ? thinks(text(1)) : []), ...words(`${mark} ${text(pick([0, 20]))}`)];
      const tool = () => use(pick(["read", "read", "query", "crash", "pay"]), { about: text(pick([0, 15])) });
      return left-- > 0 ? calls(...begin, tool(), ...(pick([0, 1]) ? [tool()] : [])) : [...begin, says().at(-1)];
    };
    const summarise = pick([undefined, async () => `Earlier: ${text(0)}`]);
    const prepareStep = pick([
      undefined,
      ({ stepNumber }) => (stepNumber > 1 ? { activeTools: ["read", "query", "crash", "pay"] } : {}),
    ]);
    const app = new App(respond, { context: pick([4_000, 6_000]), stream, options: { summarise, prepareStep } });
    app.tools = {
      read: { inputSchema, execute: () => text(pick([0, 30, 100, 600])) },
      query: {
        inputSchema,
        execute: () => ({ page: word(), both: word(), reversed: [...word()].reverse().join("") }),
        toModelOutput: ({ output }) => ({
          type: "text",
          value: `${output.both} ${[...output.reversed].reverse().join("")}`,
        }),
      },
      crash: { inputSchema, execute: () => Promise.reject(new Error("no")) },
      pay: { inputSchema, needsApproval: true, execute: () => text(0) },
      large: { inputSchema, description: "Takes room. ".repeat(150), execute: () => "" },
    };

    const page = await app.page({ sendsAutomatically: false });
    for (let turn = 0; turn < 7; turn++) {
      left = pick([0, 0, 2, 5, 9]);
      await page.ask(text(pick([0, 40])));
      while (page.calls("approval-requested").length > 0 && page.status !== "error") {
        while (page.calls("approval-requested").length > 0) await page.decide(pick([true, true, false]));
        await page.sendMessage();
      }
      await app.settled();
    }

    const events = await all(app.chat.events());
    const verdicts = { yes: 0, no: 0, perhaps: 0, none: 0, lostWithinRun: 0 };
    for (const reply of events.filter(({ role, metadata }) => role === "assistant" && !metadata.interrupted)) {
      const marks = reply.parts.filter(({ type }) => type === "text").map(({ text }) => text.split(" ")[0]);
      const { count, hasLast } = stepsOf(reply);
      assert.equal(Boolean(hasLast), count > 1);
      for (const isLast of hasLast ? [false, true] : [false]) {
        const sent = await app.chat.sent(reply.seq, { step: isLast ? "last" : "first" });
        if (sent.ranges.length === 0) continue;
        const log = { events: events.slice(0, sent.ranges.at(-1).to_seq), isWhole: true };
        const request = requests.get(marks.at(isLast ? -1 : 0));
        for (const word of known.slice(0, known.indexOf(marks.at(-1))).filter(() => pick([0, 0, 1]))) {
          const { verdict, hits } = findWord({ sent, reply, isLast, log }, new RegExp(word));
          const wasSent = request.includes(word);
          verdicts[verdict]++;
          if (isLast && verdict === "no" && requests.get(marks[0]).includes(word)) verdicts.lostWithinRun++;
          const where = `${word} in reply ${reply.seq}, isLast: ${isLast}: ${JSON.stringify(hits).slice(0, 300)}`;
          if (verdict !== "perhaps") assert.equal(verdict === "yes", wasSent, where);
        }
      }
    }
    t.diagnostic(JSON.stringify(verdicts));
    assert.ok(verdicts.yes > 0 && verdicts.no > 0, JSON.stringify(verdicts));
  });
}
