// The adapter under the real AI SDK. `sdk-oracle.test.js` compares ordinary chats with the plain SDK. These are the
// cases in which a server must do more: several pages, stops, failures and summaries.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import * as ai from "ai";
import { Fastpaca } from "fastpaca";
import { history, resume, serveChat } from "fastpaca/ai-sdk";
import { z } from "zod";

import { App, calls, Pause, says, texts, thinks, use, words } from "./sdk-app.js";
import { before, fp, KEY, proxy, until } from "./support.js";

async function open(script, setup, init) {
  const app = new App(script, setup);
  return { app, page: await app.page(init) };
}

test("a page that loads during a reply resumes it, also if the reply ends first", async () => {
  const pause = new Pause();
  const { app, page } = await open([calls("look"), says("Seven ", pause, "are left.")]);
  const asked = page.ask("How many?");
  await page.shows("Seven ");
  const early = await app.page();
  const late = await app.page();
  const resumed = early.resumeStream();
  await early.shows("Seven ");
  pause.release();
  await Promise.all([asked, resumed]);
  await late.resumeStream();
  for (const each of [page, early, late]) await app.assertShows(each);
});

test("a page resumes its own reply after a lost connection, and never a reply to a message that it lacks", async () => {
  const pause = new Pause();
  const { app, page } = await open([says("Hi"), says("One ", pause, "two")]);
  await page.ask("Hello");
  const other = await app.page();
  const asked = page.ask("Count");
  await page.shows("One ");
  await Promise.all([page.stop(), asked, other.resumeStream()]);
  pause.release();
  await app.settled();
  await Promise.all([page.resumeStream(), other.resumeStream()]);
  await app.assertShows(page);
  assert.deepEqual(texts(other.messages), ["Hello", "Hi"]);
});

test("a page that loads during a continuation gets the whole message, and runs no tool of its own again", async () => {
  const pause = new Pause();
  const { app, page } = await open([[...thinks("Hm"), ...calls("look", "pay", "pick")], says("Done", pause)]);
  await page.ask("Book it");
  await page.answer("12A");
  await page.decide(true);
  await page.shows("HmDone");
  const other = await app.page({ onToolCall: () => assert.fail("a tool ran again") });
  const resumed = other.resumeStream();
  await other.shows("HmDone");
  pause.release();
  await Promise.all([resumed, page.idle()]);
  for (const each of [page, other]) await app.assertShows(each);
});

test("after a stop, the page shows exactly what is stored", async () => {
  const tokens = Array.from({ length: 5_000 }, () => "word ");
  const { app, page } = await open([says(...tokens, new Pause())]);
  const asked = page.ask("A story");
  while (!texts(page.messages)[1]) await sleep(1);
  await Promise.all([app.stop(), asked]);
  await app.assertShows(page);
});

test("a stop that overtakes its request still stops the reply", async () => {
  const { app, page } = await open([[new Pause(), ...says("Too late")]]);
  await Promise.all([app.chat.stop({ wait_seconds: 10 }), sleep(50).then(() => page.ask("Hello"))]);
  assert.deepEqual(texts(await app.stored()), ["Hello"]);
});

test("a tool starts only when its call is stored, and no page undoes a stop", async () => {
  const slowly = (call) =>
    ai.toUIMessageStream(ai.streamText({ ...call, experimental_transform: ai.smoothStream({ delayInMs: 20 }) }));
  // The stop comes as early as it can, from the tool itself, while the text before its call is held back.
  const during = (signal) => Promise.all([app.stop(), new Pause().wait(signal)]);
  const { app, page } = await open([[...words("word ".repeat(60)), ...calls("look")]], { stream: slowly, during });
  await page.ask("How many?");
  await app.assertShows(page);
  assert.deepEqual([app.bodies.length, app.ran, page.lastMessage.parts[2].type], [1, ["look"], "tool-look"]);
});

test("an approved tool that was stopped does not run again", async () => {
  const pause = new Pause();
  const { app, page } = await open([calls("pay")], { during: (signal) => pause.wait(signal) });
  await page.ask("Pay");
  await page.decide(true);
  await pause.reached;
  const other = await app.page();
  const resumed = other.resumeStream();
  while (other.status !== "streaming") await sleep(1);
  await Promise.all([app.stop(), resumed, page.idle()]);
  for (const each of [page, other]) await app.assertShows(each);
  await page.sendMessage();
  assert.deepEqual([app.ran, page.errors.splice(0)], [["pay"], ["moved_on"]]);
  await page.ask("Did it work?");
  assert.match(app.lastPrompt, /Interrupted/);
});

test("an approval keeps its reason, and the input that the tool's schema has transformed", async () => {
  const toolApproval = { pay: () => ({ type: "user-approval", reason: "It is a lot." }) };
  const stream = (call) => ai.toUIMessageStream(ai.streamText({ ...call, toolApproval }));
  const { app, page } = await open([calls({ ...use("pay"), input: '{"euros":"7"}' })], { stream });
  app.tools.pay = {
    inputSchema: z.object({ euros: z.string().transform(Number) }),
    execute: ({ euros }) => app.ran.push(euros),
  };
  await page.ask("Pay");
  await app.assertShows(page);
  await page.decide(true).then(() => page.idle());
  await app.assertShows(page);
  assert.deepEqual(
    [app.ran, page.lastMessage.parts.find(({ approval }) => approval).approval.requestReason],
    [[7], "It is a lot."],
  );
});

test("of two pages that approve, only one runs the tool", async () => {
  const { app, page } = await open([calls("pay"), says("Paid")]);
  await page.ask("Pay");
  const other = await app.page();
  const late = await app.page();
  await Promise.all([page, other].map((each) => each.decide(true).then(() => each.idle())));
  const stored = await app.stored();
  await late.decide(true);
  await late.idle();
  assert.deepEqual(
    [app.ran, app.prompts.length, page.errors.length + other.errors.length, late.errors.length],
    [["pay"], 2, 1, 1],
  );
  assert.deepEqual(await app.stored(), stored);
});

test("a stale tab can neither run a tool nor remove later turns", async () => {
  const { app, page } = await open([calls("pay"), says("Cancelled")]);
  await page.ask("Pay");
  const stale = await app.page();
  await page.ask("No, do not");
  await stale.decide(true);
  await stale.idle();
  await stale.ask("Hello?");
  assert.deepEqual([app.ran, stale.errors], [[], ["moved_on", "moved_on"]]);
  await app.assertShows(page);
});

test("with `rewind`, a page may drop messages, edit under a new ID, and return to an earlier branch", async () => {
  const { app, page } = await open([says("First"), says("Second")], { options: { rewind: true } });
  await page.ask("Hello");
  const branch = page.messages;
  await page.regenerate();
  await page.ask("Dropped");
  for (const [messages, expected] of [
    [page.messages.slice(0, 2), ["Hello", "Second"]],
    [branch, ["Hello", "First"]],
    [[], []],
  ]) {
    page.messages = messages;
    await page.ask("New");
    await app.assertShows(page);
    assert.deepEqual(
      app.prompts
        .at(-1)
        .slice(1)
        .map(({ content }) => content[0].text),
      [...expected, "New"],
    );
  }
});

test("a message from another page stops the open reply, unless the route rejects it", async () => {
  for (const [if_replying, expected] of [
    ["stop", ["Count", "One ", "Enough", "Fine."]],
    ["reject", ["Count", "One two"]],
  ]) {
    const pause = new Pause();
    const { app, page } = await open([says("One ", pause, "two")], { options: { if_replying } });
    const asked = page.ask("Count");
    await page.shows("One ");
    await (await app.page()).ask("Enough");
    pause.release();
    await asked;
    assert.deepEqual(texts(await app.stored()), expected);
  }
});

for (const [how, end] of Object.entries({ completes: says().at(-1), fails: { type: "error", error: "down" } })) {
  for (const [what, act, stored] of [
    ["next message", (page) => page.ask("Second"), ["First", "Partly", "Second", "Fine."]],
    ["regenerate", (page) => page.regenerate(), ["First", "Fine."]],
  ]) {
    test(`a page's ${what} succeeds if the reply that it has left ${how} during any request of the turn`, async (t) => {
      for (let moment = 0, hasEnded = true; hasEnded; moment++) {
        const pause = new Pause();
        const app = new App([[...words("Partly"), pause, end]]);
        const page = await app.page();
        const asked = page.ask("First");
        await page.shows("Partly");
        await Promise.all([page.stop(), asked]);
        const firstReply = app.settled();
        let requests = 0;
        hasEnded = false;
        const endReply = () => ((hasEnded = true), pause.release(), firstReply);
        const ofTurn = new RegExp(`${app.id}(/events|/sync|/window)?(\\?|$)`);
        before(t, ofTurn, () => requests++ === moment && endReply(), Infinity);
        await act(page);
        await app.settled();
        t.mock.restoreAll();
        assert.deepEqual([page.errors, texts(await app.stored())], [[], stored]);
        assert.ok(requests > 3);
      }
    });
  }
}

test("with `rewind`, a first message does not rewind a chat that another tab has just begun", async (t) => {
  const app = new App([says("Hi")], { options: { rewind: true } });
  const other = await app.page();
  before(t, /POST .*\/sync/, () => other.ask("Hello"));
  const message = { id: "late", role: "user", parts: [{ type: "text", text: "Late" }] };
  await assert.rejects(app.post({ id: app.id, messages: [message], seen: [] }), { code: "moved_on" });
  assert.deepEqual(texts(await app.stored()), ["Hello", "Hi"]);
});

test("a result or a denial that the page gave before its next message reaches the model", async () => {
  const { app, page } = await open([calls("pick", "pay")], {}, { sendsAutomatically: false });
  await page.ask("Book it");
  await page.answer("12A");
  await page.decide(false, "too dear");
  await page.ask("A cheaper one");
  for (const given of [/12A/, /too dear/]) assert.match(app.lastPrompt, given);
  await app.assertShows(page);
});

test("a message whose request was lost is stored with the next", async () => {
  const { app, page } = await open([]);
  page.isOffline = true;
  await page.ask("Hello");
  page.isOffline = false;
  page.errors = [];
  await page.ask("Anybody?");
  await app.assertShows(page);
});

test("a route that throws ends its reply", async () => {
  const { app, page } = await open([], { stream: () => assert.fail("no such model") });
  await page.ask("Hello");
  assert.deepEqual([page.status, await app.chat.stop()], ["error", []]);
});

test("streams that are written by hand or merged are stored as the page shows them", async () => {
  const model = (call, options) => ai.toUIMessageStream({ stream: ai.streamText(call).stream, ...options });
  const writers = [
    (writer) => words("Cached").forEach((chunk) => writer.write(chunk)),
    (writer, call) => {
      writer.write({ type: "data-status", data: "wait", transient: true });
      for (const data of ["loading", "sun"]) writer.write({ type: "data-weather", id: "w", data });
      writer.merge(model(call, { messageMetadata: ({ part }) => ({ [part.type]: true }) }));
    },
  ];
  for (const write of writers) {
    const { app, page } = await open([], {
      stream: (call) => ai.createUIMessageStream({ execute: ({ writer }) => write(writer, call) }),
    });
    await page.sendMessage({
      text: "Hello",
      metadata: { tag: 1 },
      files: [{ type: "file", mediaType: "text/csv", url: "data:text/csv;base64,YSxi" }],
    });
    await app.assertShows(page);
    assert.equal((await app.stored())[1].metadata?.interrupted, undefined);
  }
});

test("an image of a tool stays an image, even if its base64 exceeds the budget", async () => {
  const { app, page } = await open([calls("photo")]);
  await page.ask("Look");
  await page.ask("Again?");
  const output = (prompt) => prompt.find(({ role }) => role === "tool").content[0].output;
  assert.equal(output(app.prompts[2]).type, "content");
  assert.deepEqual(output(app.prompts[2]), output(app.prompts[1]));
});

test("an approved call may have the ID of an earlier one", async () => {
  const { app, page } = await open([calls(use("look", "0")), calls(use("pay", "0"))]);
  await page.ask("Pay");
  await page.decide(true);
  await page.idle();
  await app.assertShows(page);
  assert.deepEqual(
    page.lastMessage.parts.flatMap((part) => part.output ?? []),
    [{ left: 7 }, "paid"],
  );
});

const agent = ({ model, ...request }) =>
  new ai.ToolLoopAgent({ model, instructions: "Be brief." }).stream(request).then(ai.toUIMessageStream);
for (const [where, setup] of Object.entries({
  "`turn`": {},
  "`streamText`": {
    options: { instructions: undefined },
    stream: (call) => ai.toUIMessageStream(ai.streamText({ instructions: "Be brief.", ...call })),
  },
  "a `ToolLoopAgent`": { options: { instructions: undefined }, stream: agent },
})) {
  test(`summaries reach the model together with the instructions of ${where}`, async () => {
    const { app, page } = await open([], {
      ...setup,
      options: { token_budget: 400, policy: "last_n", summarise: () => "GIST", ...setup.options },
    });
    for (let number = 1; number <= 6; number++) {
      await page.ask(`Question ${number}. ${"Why? ".repeat(60)}`);
      await app.settled();
    }
    assert.match(app.lastPrompt, /Be brief.*GIST.*Question 6/);
    assert.doesNotMatch(app.lastPrompt, /Question 1/);
    await page.sendMessage({ text: "Anew", messageId: page.messages[0].id });
    assert.doesNotMatch(app.lastPrompt, /GIST/);
    await app.assertShows(page);
  });
}

test("with `rewind`, turns that the page deletes in the middle leave the log, but a page may begin later", async () => {
  for (const send of [(page) => page.ask("Five"), (page) => page.regenerate()]) {
    const { app, page } = await open([says("Hi"), says("Hi"), calls("look")], { options: { rewind: true } });
    for (const text of ["Zero", "One", "SECRET", "Two", "SECRET", "Three", "Four"]) await page.ask(text);
    const [first, ...rest] = [0, 1, 3, 5, 6].map((turn) => page.messages.slice(2 * turn, 2 * turn + 2));
    page.messages = rest.flat();
    await send(page);
    assert.match(app.lastPrompt, /Zero.*One.*Two.*Three.*Four/);
    assert.doesNotMatch(app.lastPrompt, /SECRET|left/);
    page.messages = [...first, ...page.messages];
    await app.assertShows(page);
  }
});

test("a page cancels an approval that the user has ignored, but cannot give it a result", async () => {
  for (const [change, expected] of [
    [{ state: "output-error", errorText: "Cancelled" }, "output-error"],
    [{ state: "output-available", output: "paid" }, "approval-requested"],
  ]) {
    const { app, page } = await open([calls("pay")]);
    await page.ask("Pay");
    const parts = page.lastMessage.parts.map(({ approval, ...part }) => (approval ? { ...part, ...change } : part));
    page.messages = page.messages.with(-1, { ...page.lastMessage, parts });
    await page.ask("Never mind");
    assert.deepEqual([page.errors, app.ran, (await app.stored())[1].parts.at(-1).state], [[], [], expected]);
  }
});

test("an empty tab does not get the reply to another tab's first message", async () => {
  const pause = new Pause();
  const { app, page } = await open([says("One ", pause)]);
  const asked = page.ask("Count");
  await page.shows("One ");
  assert.equal((await resume(fp, app.id, "0", "")).status, 204);
  await Promise.all([app.stop(), asked]);
});

test("a message that is too large does not block the next", async () => {
  const { app, page } = await open([]);
  await page.ask("Hello");
  await page.ask("x".repeat(9 << 20));
  await page.ask("Never mind");
  assert.deepEqual(
    [page.errors, texts(await app.stored())],
    [["too_large"], ["Hello", "Fine.", "Never mind", "Fine."]],
  );
});

test("the application names the reply, and a continuation keeps that name", async () => {
  const ids = ["first", "second"];
  const generateMessageId = () => ids.shift();
  const named = (call) => ai.toUIMessageStream({ stream: ai.streamText(call).stream, generateMessageId });
  for (const [setup, id] of [
    [{ stream: named }, "first"],
    [{ options: { generateMessageId: () => "own" } }, "own"],
  ]) {
    const { app, page } = await open([calls("pay")], setup);
    await page.ask("Pay");
    await page.decide(true).then(() => page.idle());
    await app.assertShows(page);
    assert.deepEqual([page.messages.length, page.lastMessage.id], [2, id]);
  }
});

test("a stop reaches the callbacks as it does without Fastpaca", async () => {
  const seen = [];
  for (const isPlain of [true, false]) {
    const told = seen[seen.push([]) - 1];
    const stream = (call) =>
      ai.toUIMessageStream({
        stream: ai.streamText({
          ...call,
          onAbort: ({ steps }) => told.push(`onAbort ${steps.length}`),
          onEnd: () => told.push("onEnd"),
        }).stream,
        onEnd: ({ isAborted }) => told.push(`isAborted ${isAborted}`),
      });
    const { app, page } = await open([calls("look"), says("One ", new Pause())], { stream, isPlain });
    const asked = page.ask("Count");
    await page.shows("One ");
    await Promise.all([app.stop(), asked, app.settled()]);
  }
  assert.deepEqual(seen, Array(2).fill(["onAbort 1", "isAborted true"]));
});

test("`convertDataPart` shows the model a user's data, and the page only what it has sent", async () => {
  const convertDataPart = ({ type, data }) =>
    ({
      "data-code": { type: "text", text: data },
      "data-scan": { type: "file", mediaType: "application/pdf", data: Buffer.from(data) },
    })[type];
  const { app, page } = await open([], { options: { convertDataPart } });
  await page.sendMessage({
    parts: [
      { type: "data-code", data: "let x" },
      { type: "data-scan", data: "%PDF-1" },
      { type: "data-own", data: "PRIVATE" },
    ],
  });
  await page.regenerate();
  await page.ask("Thanks");
  await app.assertShows(page);
  for (const prompt of app.prompts)
    assert.match(JSON.stringify(prompt[1].content), /^[^P]*"let x"[^P]*JVBERi0x(?!.*(PRIVATE|converted))/);
});

test("after a regenerate that failed, a reload finds the earlier reply", async () => {
  const { app, page } = await open([says("Good"), new Error("overloaded")]);
  await page.ask("Hello");
  await page.regenerate();
  await app.settled();
  const { messages, details } = await history(fp, app.id, { versions: true });
  await fp.switch(app.id, details[messages[0].id].next_versions[0]);
  assert.deepEqual(texts(await app.stored()), ["Hello", "Good"]);
});

test("a reader who leaves frees its connection, even if the framework does not cancel the response", async (t) => {
  const pause = new Pause();
  const app = new App([says("One", pause)]);
  const asked = (await app.page()).ask("Count");
  await pause.reached;
  let open = 0;
  const relay = await proxy(t, ({ url, socket }) => {
    if (!url.includes("/stream")) return;
    open++;
    socket.once("close", () => open--);
  });
  const left = new AbortController();
  const request = new Request(`http://localhost/?last=${(await app.stored())[0].id}`, { signal: left.signal });
  const response = await serveChat(new Fastpaca(relay.url, KEY), app.id, request);
  assert.deepEqual([response.status, open], [200, 1]);
  left.abort();
  await until(() => open === 0);
  pause.release();
  await asked;
});
