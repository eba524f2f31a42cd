import assert from "node:assert/strict";
import { test } from "node:test";

import { all, assistant, fp, textOf, user } from "./support.js";

test("an edit keeps the later messages, and a removal takes the result along", async () => {
  const call = { type: "tool_use", id: "c", name: "stock", input: {} };
  const result = user([{ type: "tool_result", tool_use_id: "c", content: "41" }]);
  const chat = fp.conversation("edited", { format: "anthropic" });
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
