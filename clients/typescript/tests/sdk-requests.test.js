// The adapter under the real AI SDK, with a model that has Claude's rules.

import assert from "node:assert/strict";
import { test } from "node:test";

import { recallTool } from "fastpaca/ai-sdk";

import { calls, says, use } from "./sdk-app.js";
import { count, lines, open, rejects } from "./sdk-claude.js";
import * as ai from "./sdk-version.js";
import { fp } from "./support.js";

const mark = { anthropic: { cacheControl: { type: "ephemeral" } } };

const reads = (length) => Array.from({ length }, (_, at) => calls(use("read", `c${at}`)));

for (const context of [50_000, undefined]) {
  // Older versions send results in the order in which they came, unless the steps are fitted.
  test(
    `a chat without a cut keeps all its reasoning: context ${context}`,
    { skip: !context && !ai.isAtLeast("7.1") },
    async () => {
      // Older versions hide a tool's error from the page and the log, which would void the reasoning after it.
      const onError = (error) => (ai.isAtLeast("7") ? String(error) : error.message);
      const { app, page } = await open([calls("look", "query"), calls("crash"), calls("pay"), calls("pick")], {
        context,
        ui: ai.isAtLeast("7.1") ? {} : { onError },
      });
      await page.ask("One");
      await page.decide(true).then(() => page.idle());
      await page.answer("red").then(() => page.idle());
      await page.ask("Two");
      await app.assertShows(page);
      assert.deepEqual([app.rejected, count(app.prompts.at(-1), /"reasoning"/g)], [[], 5]);
    },
  );
}

for (const [what, script, setup, act] of [
  ["a cut within the run", reads(6), { context: 6_000 }],
  [
    "a step with other tools",
    reads(3),
    { options: { prepareStep: ({ stepNumber }) => (stepNumber === 1 ? { activeTools: ["read"] } : undefined) } },
  ],
  [
    "a step with other instructions",
    reads(3),
    {
      options: {
        prepareStep: ({ stepNumber, instructions }) => ({
          instructions: stepNumber === 1 ? `${instructions} Now.` : undefined,
        }),
      },
    },
  ],
  [
    "a message that the route adds",
    reads(1),
    { call: ({ messages }) => ({ messages: [...messages, { role: "user", content: "Retrieved" }] }) },
  ],
  ["an error that the page does not learn", [calls("crash")], { ui: { onError: () => "Hidden" } }],
  ["a denial", [calls("pay")], {}, (page) => page.decide(false, "No")],
  ["an approval that changes the order of results", [calls("pay", "look")], {}, (page) => page.decide(true)],
  ["new instructions in the next turn", [], { options: {} }, (_, app) => (app.setup.options.instructions = "Be kind.")],
]) {
  test(`no request has stale reasoning after ${what}`, async () => {
    const { app, page } = await open(script, setup);
    await page.ask("One");
    await act?.(page, app);
    await page.idle();
    for (const text of ["Two", "Three"]) await page.ask(text);
    await app.assertShows(page);
    assert.deepEqual(app.rejected, []);
    assert.doesNotMatch(JSON.stringify(app.prompts), /object Object/);
  });
}

for (const [what, options, response] of [
  ["its response names", {}, [{ type: "response-metadata", modelId: "claude-opus-5-5" }]],
  ["`family` states", { family: "claude" }, []],
]) {
  test(`under an alias, a cut leaves out the reasoning of the model that ${what}`, async () => {
    const script = [...reads(6), says("Read."), ...reads(6)].map((parts) => [...response, ...parts]);
    const { app, page } = await open(script, { context: 6_000, options });
    app.model.modelId = "smart";
    for (const text of ["One", "Two", "Three"]) await page.ask(text);
    await app.assertShows(page);
    assert.deepEqual([app.rejected, /omitted/.test(JSON.stringify(app.prompts))], [[], true]);
  });
}

test("a step that is rejected as too long is shortened and sent once more, and no tool runs twice", async (t) => {
  t.mock.method(console, "warn", () => {});
  for (const [turns, script] of [
    [8, []],
    [0, [calls("look"), ...reads(4)]],
  ]) {
    const { app, page } = await open(script, { limit: 4_000 });
    for (let number = 0; number < turns; number++) await page.ask(lines(`Question ${number}`, 120));
    await page.ask("TASK");
    await app.assertShows(page);
    assert.match(app.rejected.join(), /^prompt is too long[^,]*$/);
    assert.deepEqual([app.ran.length, /TASK/.test(app.lastPrompt)], [turns ? 0 : 1, true]);
  }
});

for (const [when, script, isBad] of [
  ["at the first step", [calls("look")], (prompt) => /"toolName":"query"/.test(prompt)],
  ["within the run", [calls("look")], (prompt) => /"toolName":"query".*"toolName":"look"/.test(prompt)],
]) {
  test(`an unknown rejection is recovered from in later turns too, and hidden outputs stay hidden: ${when}`, async (t) => {
    const warn = t.mock.method(console, "warn", () => {});
    const { app, page } = await open([calls("query"), says("Few."), ...script]);
    await page.ask("One");
    rejects(app, isBad);
    await page.ask("Two");
    await app.assertShows(page);
    assert.match(warn.mock.calls.map((call) => call.arguments[0]).join(), /was rejected.*E1234/);
    const rejected = app.rejected.length;
    await page.ask("Three");
    await app.assertShows(page);
    // The next turn probes the original request once, and then returns to the step.
    assert.deepEqual([app.ran, app.rejected.length], [["query", "look"], rejected + 1]);
    assert.match(app.lastPrompt, /0 rows/);
    assert.doesNotMatch(JSON.stringify(app.prompts), /FOR THE PAGE/);
  });
}

for (const [what, cause, kept] of [
  ["reasoning", /"reasoning"/, /"toolName":"query"/],
  ["a file", /iVBOR/, /"toolName":"query"/],
  ["a call", /"tool-call"/, /Record: the tool query returned[^\]]*\]\\n0 rows/],
]) {
  test(`a rejection of the run's own steps is recovered from, and no tool runs twice: ${what}`, async (t) => {
    const warn = t.mock.method(console, "warn", () => {});
    const { app, page } = await open([calls("query", "photo"), calls("look"), says("Seven.")]);
    const data = "iVBORw0KGgo";
    app.tools.photo.execute = () => ({ image: data });
    if (!ai.isAtLeast("7"))
      app.tools.photo.toModelOutput = () => ({
        type: "content",
        value: [{ type: "image-data", mediaType: "image/png", data }],
      });
    rejects(app, (prompt) => cause.test(prompt));
    await page.ask("One");
    await app.assertShows(page);
    assert.deepEqual([app.ran, page.lastMessage.parts.at(-1).text], [["query", "look"], "Seven."]);
    assert.match(warn.mock.calls.map((call) => call.arguments[0]).join(), /was rejected.*E1234/);
    assert.match(app.lastPrompt, kept);
    assert.doesNotMatch(
      app.prompts
        .at(-1)
        .map(({ role }) => role)
        .join(),
      /user,user/,
    );
    assert.doesNotMatch(JSON.stringify(app.prompts), /FOR THE PAGE/);
    await page.ask("Two");
    await app.assertShows(page);
  });
}

for (const laterStatus of [undefined, 400, 502]) {
  const isLasting = laterStatus !== undefined;
  test(`the limit of half applies to later steps only if its cause lasts: ${laterStatus}`, async (t) => {
    t.mock.method(console, "warn", () => {});
    const rounds = Array.from({ length: 8 }, (_, at) => calls(use("look", `c${at}`)));
    const { app, page } = await open([says(lines("Long", 300)), ...rounds, says("Done.")]);
    app.tools.look.execute = () => lines("Shelf", 80);
    await page.ask("One");
    rejects(app, (prompt) => /Long line 150/.test(prompt));
    rejects(app, (prompt) => isLasting && count(prompt, /Shelf line 40/g) > 5, laterStatus);
    await page.ask("Two");
    assert.equal(page.lastMessage.parts.at(-1).text, "Done.");
    assert.equal(count(app.prompts.at(-1), /Shelf line 40/g) === 8, !isLasting);
  });
}

test("a request that no fallback helps fails with the provider's error, immediately with `fallback: false`", async () => {
  for (const fallback of [false, true]) {
    const { app, page } = await open([], { options: { fallback }, ui: { onError: (error) => error.message } });
    rejects(app, () => true);
    await page.ask("One");
    assert.deepEqual([page.errors, app.rejected.length > 1], [["E1234"], fallback]);
  }
});

test("a model that accepts one system message gets the summary in its instructions", async () => {
  const { app, page } = await open([], { context: 3_000, options: { family: "qwen", summarise: () => "GIST" } });
  for (let at = 0; at < 6; at++) await page.ask(lines("Question", 120)).then(() => app.settled());
  const system = app.prompts.at(-1).filter(({ role }) => role === "system");
  assert.equal(system.length, 1);
  assert.match(system[0].content, /^Be brief.*GIST/s);
});

test("the application's breakpoints are kept, and ours take what is left", async () => {
  const instructions = ["Be brief.", "Be kind."].map((content) => ({ role: "system", content, providerOptions: mark }));
  const { app, page } = await open([calls("look", "query"), calls(use("look", "again"))], {
    options: { instructions },
  });
  app.tools.look.providerOptions = mark;
  for (const text of ["One", "Two"]) await page.ask(text);
  await app.assertShows(page);
  for (const prompt of app.prompts)
    assert.deepEqual([prompt.slice(0, 2), count(prompt.at(-1), /cacheControl/g)], [instructions, 1]);
  assert.equal(app.prompts[1].at(-1).providerOptions, undefined);
});

test("a step with many blocks keeps the breakpoint of the one before, with the chosen lifetime", async () => {
  const many = calls(...Array.from({ length: 10 }, (_, at) => use("look", `c${at}`)));
  const { app, page } = await open([calls("query"), many], { options: { cache_ttl: "1h" } });
  await page.ask("One");
  assert.deepEqual(
    app.prompts[2].map((message) => count(message, /"ttl":"1h"/g)),
    [1, 1, 0, 1, 0, 1],
  );
});

test("the model recalls what a cut has dropped", async () => {
  const script = [];
  const { app, page } = await open(script, { context: 4_000 });
  app.tools.recall_conversation = recallTool(fp, app.id, { max_tokens: 300 });
  for (const text of ["Hello", "My locker is 4711.", ...Array(6).fill(lines("Question", 150))]) await page.ask(text);
  assert.deepEqual([/4711/.test(app.lastPrompt), /recall_conversation/.test(app.lastPrompt)], [false, true]);
  script.push(calls({ ...use("recall_conversation"), input: '{"query": "locker"}' }));
  await page.ask("Which one is mine?");
  await app.assertShows(page);
  assert.match(app.lastPrompt, /4711/);
});

test("the steps of a run are cached if the user's own breakpoint is the fourth", async () => {
  const { app, page } = await open([calls("look")], {
    options: { instructions: { role: "system", content: "Be brief.", providerOptions: mark } },
  });
  for (const name of ["look", "query"]) app.tools[name].providerOptions = mark;
  await page.sendMessage({ parts: [{ type: "text", text: "One", providerMetadata: mark }] });
  assert.deepEqual(
    app.prompts.map((prompt) => prompt.map((message) => count(message, /cacheControl/g))),
    [
      [1, 1],
      [1, 0, 0, 1],
    ],
  );
});
