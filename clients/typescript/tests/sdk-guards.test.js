// What must never go wrong silently under the real AI SDK: the input of an approved tool, what is hidden from the model,
// a stale tab, and what other versions of the SDK send.

import assert from "node:assert/strict";
import { test } from "node:test";

import { branches, history, recallTool, turn } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, thinks, use, words } from "./sdk-app.js";
import * as ai from "./sdk-version.js";
import { fp, until } from "./support.js";

const CONTEXT = 50_000;
const needs = (version) => ({ skip: !ai.isAtLeast(version) });
const asks = (text) => ({ id: crypto.randomUUID(), role: "user", parts: [{ type: "text", text }] });
const streamed = (change) => (call) => ai.toUIMessageStream(ai.streamText(change(call)));

for (const [what, name, input] of [
  ["a text", "save", "DELETE FROM drafts"],
  ["a name that providers reject", "drafts.save", { id: 7 }],
  ["a large input", "save", { body: "lorem ipsum ".repeat(1_500) }],
]) {
  test(`an approved tool runs with exactly what was approved: ${what}`, async () => {
    const app = new App([calls({ ...use(name, "c"), input: JSON.stringify(input) })], { context: 8_000 });
    const execute = (given) => (app.ran.push(given), "saved");
    app.tools[name] = { inputSchema: ai.jsonSchema({}), needsApproval: true, execute };
    const page = await app.page();
    await page.ask(`Correct and save this: ${JSON.stringify(input)}`);
    await page.decide(true).then(() => page.idle());
    assert.deepEqual(app.ran, page.errors[0] === "over_budget" ? [] : [input]);
    assert.ok(what === "a large input" || app.ran.length === 1);
  });
}

test("neither recall nor a summary has what `toModelOutput` hides, and both have what it shows", async () => {
  const prompts = [];
  const summarise = (prompt) => (prompts.push(prompt), "GIST");
  const recalls = (query) => calls({ ...use("recall_conversation", query), input: JSON.stringify({ query }) });
  const app = new App([calls("query"), says("Few."), recalls("rows"), recalls("legacy")], {
    context: 4_000,
    options: { summarise },
  });
  app.tools.recall_conversation = recallTool(fp, app.id);
  const old = { type: "tool-query", toolCallId: "old", state: "output-available", input: { table: "legacy" } };
  const reply = {
    id: "imported",
    role: "assistant",
    parts: [{ ...old, output: { count: 9, rows: ["FOR THE PAGE"] } }],
  };
  await app.chat.append([asks("Hello"), reply], { create: { policy: "auto", token_budget: 4_000 } });
  const page = await app.page();
  for (const text of ["Count them", "How many?"]) await page.ask(text);
  assert.match(JSON.stringify(page.lastMessage), /0 rows/);
  while (prompts.length === 0) await page.ask("Go on. ".repeat(300)).then(() => app.settled());
  await app.assertShows(page);
  assert.match(prompts.join(), /0 rows/);
  assert.doesNotMatch(JSON.stringify([app.prompts, prompts]), /FOR THE PAGE/);
});

test("citations survive a reload", needs("7.1"), async () => {
  const source = { type: "source", sourceType: "url", id: "s", url: "https://example.org/hours" };
  const [start, delta, end, finish] = says("At nine.");
  const app = new App([[start, delta, { ...end, citations: [{ source, startIndex: 0, endIndex: 8 }] }, finish]]);
  const page = await app.page();
  for (const text of ["When?", "Thanks"]) await page.ask(text);
  assert.deepEqual(page.messages[1].parts[1].citations[0].source, source);
  await app.assertShows(page);
});

test("a steering message reaches the model where it does with the plain SDK", needs("7.1"), async () => {
  const prompts = [];
  for (const setup of [{ isPlain: true }, { context: CONTEXT }]) {
    let steering;
    const app = new App([calls("look"), calls("query"), says("Hot.")], {
      ...setup,
      during: () => void (app.ran.length === 1 && steering.steer("In Texas.")),
      stream: streamed((call) => ({ ...call, experimental_steering: (steering = ai.experimental_createSteering()) })),
    });
    const page = await app.page();
    for (const text of ["Weather in Paris?", "And tomorrow?"]) await page.ask(text);
    if (!setup.isPlain) await app.assertShows(page);
    prompts.push(JSON.stringify(app.prompts, (name, value) => (name === "providerOptions" ? undefined : value)));
  }
  assert.equal(prompts[0].match(/In Texas/g).length, 3);
  assert.deepEqual(JSON.parse(prompts[1]), JSON.parse(prompts[0]));
});

test("a deferred tool takes room only once a search has found it", needs("7.1"), async () => {
  const script = [];
  const app = new App(script, { context: 6_000 });
  const description = "A long description. ".repeat(300);
  const deferred = { deferLoading: true, description, inputSchema: ai.jsonSchema({ type: "object" }) };
  for (let at = 0; at < 20; at++) app.tools[`tool${at}`] = deferred;
  app.tools.search = ai.toolSearch({ maxResults: 2 });
  const page = await app.page();
  for (let at = 0; at < 5; at++) await page.ask(`Question ${at}. `.repeat(150));
  assert.doesNotMatch(app.lastPrompt, /omitted/);
  script.push(calls({ ...use("search"), input: '{"query": "long"}' }));
  await page.ask("Find one");
  assert.deepEqual([page.errors, /omitted/.test(app.lastPrompt)], [[], true]);
});

test("a chunk of an unknown type is kept, with a warning", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const { id } = new App([]);
  const future = { type: "future", value: 1 };
  const { save } = await turn(fp, { id, message: asks("Hello") });
  await Array.fromAsync(save(ReadableStream.from([...words("Hi"), future])));
  assert.deepEqual((await history(fp, id)).messages[1].parts.at(-1), { type: "data-unknown-chunk", data: future });
  assert.match(warn.mock.calls[0].arguments[0], /unknown type future/);
});

test("with `context_tokens`, the model of version 5 gets an error, and is not called", async () => {
  const errors = [];
  const onError = ({ error }) => errors.push(error.message);
  const model = { specificationVersion: "v2" };
  const stream = streamed((call) => ({
    ...call,
    onError,
    prepareStep: (step) => call.prepareStep({ ...step, model }),
  }));
  const app = new App([], { context: CONTEXT, stream });
  await (await app.page()).ask("Hello");
  await app.settled();
  assert.deepEqual([app.prompts, texts(await app.stored())], [[], ["Hello"]]);
  assert.match(errors.join(), /works with AI SDK 6\.0 to 7.*AI SDK 5, omit `context_tokens`/);
});

test("an agent gets the instructions of `turn`", async () => {
  for (const context of [undefined, CONTEXT]) {
    const options = {};
    const stream = async (call) => (await options.agent.stream(call)).toUIMessageStream();
    const app = new App([], { context, options, stream });
    options.agent = new ai.ToolLoopAgent({ model: app.model });
    await (await app.page()).ask("Hello");
    assert.match(app.lastPrompt, /Be brief/);
  }
});

test("with `rewind`, a page that sends `seen` may drop messages, but a stale one may not", async () => {
  const app = new App([says("Hi"), calls("look"), says("Booked")], { options: { rewind: true } });
  const page = await app.page();
  await page.ask("Hello");
  const early = page.messages;
  await page.ask("Book it");
  const post = (messages, shown, trigger) =>
    app.post({ id: app.id, messages, trigger, seen: shown.map(({ id }) => id) });
  await assert.rejects(post([...early, asks("Else")], early), { code: "moved_on" });
  await assert.rejects(post(early.slice(0, 1), early, "regenerate-message"), { code: "moved_on" });
  await assert.rejects(app.post({ id: app.id, message: asks("Else"), seen: [early[1].id] }), { code: "moved_on" });
  await app.assertShows(page);
  await (await post([...early, asks("Else")], page.messages)).text();
  assert.deepEqual(texts(await app.stored()), ["Hello", "Hi", "Else", "Fine."]);
});

test("a page that still shows a removed turn does not bring it back", async () => {
  const app = new App([says("Hi"), says("REMOVED")], { options: { rewind: true } });
  const page = await app.page();
  for (const text of ["Hello", "Question"]) await page.ask(text);
  for (const { id } of page.messages.slice(2).reverse()) await app.chat.remove(id);
  await page.ask("Go on");
  assert.deepEqual([page.errors, texts(await app.stored())], [["moved_on"], ["Hello", "Hi"]]);
});

test("an edit in place keeps the versions of later replies in the tree", async () => {
  const app = new App([says("Hi"), says("ADA"), says("BEN")]);
  const page = await app.page();
  for (const text of ["Helo", "A name?"]) await page.ask(text);
  await page.regenerate();
  const [first, , second] = page.messages;
  await app.chat.edit(first.id, { ...asks("Hello"), id: first.id });
  const { messages, headId } = await branches(fp, app.id);
  assert.deepEqual(texts(messages.map(({ message }) => message)), ["Hello", "Hi", "A name?", "ADA", "BEN"]);
  assert.deepEqual([messages[3].parentId, messages[4].parentId, headId], [second.id, second.id, page.lastMessage.id]);
});

test("a page resumes the reply after an approval, and sees it stop", async () => {
  const pause = new Pause();
  const pay = { ...use("pay"), providerMetadata: { test: { item: "1" } } };
  const app = new App([calls(pay), says("Paid.", pause)]);
  const first = await app.page();
  await first.ask("Pay the bill");
  await first.decide(true);
  await pause.reached;
  const page = await app.page();
  const resumed = page.resumeStream();
  await until(() => page.errors.length > 0 || texts(page.messages).at(-1) === "Paid.");
  await Promise.all([app.stop(), resumed]);
  assert.deepEqual([page.errors, page.calls("output-available").length, app.ran], [[], 1, ["pay"]]);
});

test("tools that `activeTools` hides take no room", async () => {
  const hidden = { description: "Looks up a record. ".repeat(100), inputSchema: ai.jsonSchema({ type: "object" }) };
  const activeTools = ["look"];
  const setups = [
    { options: { activeTools } },
    { options: { prepareStep: () => ({ activeTools }) } },
    ...(ai.isAtLeast("7") ? [{ stream: streamed((call) => ({ ...call, activeTools })) }] : []),
  ];
  for (const setup of setups) {
    const app = new App([], { context: 8_000, ...setup });
    for (let at = 0; at < 50; at++) app.tools[`find${at}`] = hidden;
    const page = await app.page();
    await page.ask("Hello");
    assert.deepEqual([page.errors, texts(page.messages)], [[], ["Hello", "Fine."]]);
  }
});

test("a retry has the files that the application has downloaded itself", async (t) => {
  t.mock.method(console, "warn", () => {});
  const loaded = [];
  const experimental_download = async (files) =>
    files.map(({ url }) => {
      loaded.push(url.pathname);
      return url.pathname === "/private" ? { data: new Uint8Array([1, 2, 3]), mediaType: "image/png" } : null;
    });
  const tooLong = Object.assign(new Error("prompt is too long: 3000 tokens > 2000 maximum"), { statusCode: 400 });
  const stream = streamed((call) => ({ ...call, experimental_download }));
  const app = new App([tooLong], { context: CONTEXT, stream });
  const earlier = (_, at) => ({ ...asks("lorem ipsum ".repeat(100)), role: at % 2 ? "assistant" : "user" });
  await app.chat.append(Array.from({ length: 10 }, earlier), { create: { policy: "auto" } });
  const files = ["public", "private"].map((name) => ({
    type: "file",
    mediaType: "image/png",
    url: `${fp.url}/${name}`,
  }));
  await (await app.page()).sendMessage({ text: "What are these?", files });
  const [first, second] = app.prompts.map((prompt) => prompt.at(-1).content.filter(({ type }) => type === "file"));
  assert.deepEqual([second, loaded], [first, ["/public", "/private"]]);
});

for (const ending of ["stop", "failure"]) {
  for (const retry of ["regenerate", "sendMessage"]) {
    test(`${retry}() calls Claude again after a ${ending} before its first word`, needs("7.1"), async () => {
      const pause = new Pause();
      const begins = { type: "custom", kind: "anthropic.message_start" };
      const rest = ending === "stop" ? [...thinks("Hm").slice(0, 2), pause] : [{ type: "error", error: "Overloaded" }];
      const app = new App([[begins, ...rest], says("Blue.")], { context: CONTEXT });
      const page = await app.page();
      const asked = page.ask("A colour?");
      if (ending === "stop") await page.shows("Hm").then(() => app.stop());
      await Promise.all([asked, app.settled()]);
      page.errors.length = 0;
      await page[retry]();
      assert.deepEqual([page.errors, texts(await app.stored())], [[], ["A colour?", "Blue."]]);
    });
  }
}
