import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

import { all, assistant, collect, fp, KEY, proxy, textOf, until, user } from "./support.js";

test("an edit keeps the later messages, and a removal takes the result along", async () => {
  const call = { type: "tool_use", id: "c", name: "stock", input: {} };
  const result = user([{ type: "tool_result", tool_use_id: "c", content: "41" }]);
  const chat = fp.conversation("edited", { format: "anthropic", policy: "last_n" });
  await chat.append(user("Is A-91 in stock?"), { ...assistant([call]), id: "m" }, result, user("And B-7?"));
  assert.deepEqual(await chat.edit(1, user("Is A-19 in stock?")), { version: 11, seq: 5, changed: true });
  assert.deepEqual((await chat.request()).messages, [
    user("Is A-19 in stock?"),
    assistant([call]),
    result,
    user("And B-7?"),
  ]);
  await chat.remove("m");
  assert.deepEqual(await chat.messages(), [user("Is A-19 in stock?"), user("And B-7?")]);
});

test("a guest continues a shared chat, and is listed first by creation", async () => {
  const [owner, guest] = ["owner", "guest"].map((name) =>
    fp.conversation(`shared/${name}`, { metadata: { user: name } }),
  );
  await owner.append(user("I earn 91000."), assistant("Name a figure."));
  await owner.edit(1, user("How do I ask for a raise?"));
  assert.deepEqual((await guest.continueShared(owner.id, await owner.fingerprint())).metadata, { user: "guest" });
  await owner.append(user("Later."));
  assert.deepEqual((await all(guest.events())).map(textOf), ["How do I ask for a raise?", "Name a figure."]);
  assert.deepEqual(
    (await all(fp.conversations({ prefix: "shared/", order: "created" }))).map(({ id }) => id),
    [guest.id, owner.id],
  );
});

test("an ID of digits names its message, not a seq", async () => {
  const chat = fp.conversation("digits", { format: "ai-sdk" });
  const message = (id, text = id) => ({ id, role: "user", parts: [{ type: "text", text }] });
  await chat.append(["4", "3", "2", "1"].map((id) => message(id)));
  assert.equal((await chat.patchEvent("4", { rating: "good" })).seq, 1);
  await chat.redact("3");
  await chat.remove("2");
  await chat.edit("1", message("1", "edited"));
  assert.deepEqual((await chat.messages()).map(textOf), ["4", "edited"]);
});

for (const [count, options] of [
  [10_000, { last: 50, versions: true }],
  [1_000, {}],
]) {
  test(`after an early edit, a watch is like a reloaded one, and reads little: ${JSON.stringify(options)}`, async (t) => {
    const chat = fp.conversation(`watched-${count}`);
    for (let from = 0; from < count; from += 1_000)
      await chat.append(Array.from({ length: 1_000 }, (_, at) => user(`Message ${from + at}`)));
    const relay = await proxy(t, () => undefined);
    const watched = new Fastpaca(relay.url, KEY).conversation(chat.id);
    const snapshots = collect(t, (signal) => watched.watch({ ...options, signal }));
    await until(() => snapshots.length > 0);
    const pageBytes = (relay.bytes * 50) / snapshots[0].events.length;
    relay.bytes = 0;
    await chat.edit(2, user("Corrected"));
    await until(() => snapshots.length > 1);
    const reloaded = await all(chat.events({ order: "desc", include_taken_back: false, limit: options.last }));
    const shown = (events) => events.map((event) => [event.seq, textOf(event)]);
    assert.deepEqual(shown(snapshots[1].events), shown(reloaded.reverse()));
    assert.ok(relay.bytes <= 3 * pageBytes, `${relay.bytes} bytes for pages of ${pageBytes}`);
  });
}
