// A page that holds every branch, as assistant-ui does. Its own tree is the oracle for that of a reload.

import assert from "node:assert/strict";
import { test } from "node:test";

import { branches, history } from "fastpaca/ai-sdk";

import { App, calls, Pause, says, texts, use } from "./sdk-app.js";
import { fp, picker } from "./support.js";

const seeds = process.env.FASTPACA_SEED
  ? [Number(process.env.FASTPACA_SEED)]
  : Array.from({ length: Number(process.env.SEEDS ?? 2) }, (_, at) => at + 1);
const childrenIn = (nodes) => Map.groupBy(nodes, ({ parentId }) => parentId);
const idsIn = (nodes) =>
  Object.fromEntries(
    [...childrenIn(nodes)].map(([parent, children]) => [parent, children.map(({ message }) => message.id)]),
  );

for (const seed of seeds) {
  test(`a reload has the page's tree after random edits, regenerates and approvals: FASTPACA_SEED=${seed}`, async () => {
    const pick = picker(seed);
    let count = 0;
    const app = new App(() => pick([says("Yes"), says("Yes"), calls(use("pay", `c${count++}`))]), {
      options: { rewind: true },
    });
    const page = await app.page();
    const tree = new Map();
    const pathTo = (id) => (id === null ? [] : [...pathTo(tree.get(id).parentId), tree.get(id).message]);
    const leaves = () => [...tree.keys()].filter((id) => !childrenIn(tree.values()).has(id));
    const upTo = (role) =>
      page.messages.slice(0, page.messages.indexOf(pick(page.messages.filter((message) => message.role === role))));
    // A continued message becomes the newest of its versions.
    const approve = () => (tree.delete(page.lastMessage.id), page.decide(true));
    const actions = [
      () => (page.calls("approval-requested").length > 0 ? approve() : page.ask("Again")),
      () => ((page.messages = upTo("user")), page.ask("Again")),
      () => ((page.messages = upTo("assistant")), page.regenerate()),
    ];
    await page.ask("Hello");
    for (let step = 0; step < 20; step++) {
      await page.idle();
      await app.assertShows(page);
      page.messages.forEach((message, at) =>
        tree.set(message.id, { parentId: page.messages[at - 1]?.id ?? null, message }),
      );
      const { messages, headId } = await branches(fp, app.id);
      assert.deepEqual([idsIn(messages), headId], [idsIn(tree.values()), page.lastMessage.id]);
      page.messages = pathTo(pick([page.lastMessage.id, pick(leaves())]));
      await pick([actions[0], ...actions])();
    }
  });
}

test("the earlier reply is shown after a regenerate that failed, but not while that runs", async () => {
  const pause = new Pause();
  const app = new App([says("Good"), [pause, { type: "error", error: "overloaded" }]], { options: { rewind: true } });
  const page = await app.page();
  await page.ask("Hello");
  const before = page.messages;
  const regenerated = page.regenerate();
  await pause.reached;
  assert.equal((await branches(fp, app.id)).headId, before[0].id);
  pause.release();
  await regenerated;
  await app.settled();
  assert.equal((await branches(fp, app.id)).headId, before[1].id);
  page.messages = before;
  await page.ask("Thanks");
  assert.deepEqual(texts(await app.stored()), ["Hello", "Good", "Thanks", "Fine."]);
});

test("a tree has each ID once, and a chat that does not exist has an empty one", async () => {
  const app = new App([says("Old"), says("New")]);
  assert.deepEqual(await branches(fp, app.id), { messages: [], headId: null, version: 0 });
  const page = await app.page();
  await page.ask("Before");
  await page.sendMessage({ text: "After", messageId: page.messages[0].id });
  await app.chat.note("handover", {});
  assert.deepEqual(texts((await branches(fp, app.id)).messages.map(({ message }) => message)), ["After", "New"]);
});

test("links replace files, but nothing in a tool's own output", async () => {
  const app = new App([calls("photo")]);
  const page = await app.page();
  await page.sendMessage({
    text: "Look",
    files: [{ type: "file", mediaType: "text/csv", url: "data:text/csv;base64,aGk=" }],
  });
  const before = page.messages;
  const output = page.lastMessage.parts[1].output;
  const { messages } = await history(fp, app.id, { media: "link" });
  assert.deepEqual([/^http.*files/.test(messages[0].parts[0].url), messages[1].parts[1].output], [true, output]);
  await page.regenerate();
  const rewound = (await branches(fp, app.id, { media: "link" })).messages.find(
    ({ message }) => message.id === before[1].id,
  );
  assert.deepEqual(rewound.message.parts[1].output, output);
});
