import assert from "node:assert/strict";
import { mock } from "node:test";

import { Fastpaca, type ListedConversation, type LogEvent } from "fastpaca";

import { secret, url } from "./manual/reader.js";

const userId = "42";
const id = "users/42/chat-1";
const backend = new Fastpaca(url, secret, { keyName: "web" });
const document = Object.assign(new EventTarget(), { hidden: false });

// What happens to other marked chats while the model writes their titles. The worker meets them before the page's chat.
const meanwhile: Record<string, () => Promise<unknown>> = {
  cleared: () => backend.conversation("cleared").clear(),
  deleted: () => backend.delete("deleted"),
  erased: () => backend.erase("erased"),
  failed: () => Promise.reject(new Error("The model is overloaded.")),
  renamed: () => backend.patchMetadata("renamed", { title: "Mine" }),
};
for (const name of Object.keys(meanwhile))
  await backend.conversation(name).append([{ role: "user", content: name }], { metadata: { todo: "title" } });
async function writeTitle(messages: LogEvent[]) {
  await meanwhile[String(messages[0].parts[0].text)]?.();
  return `${messages.length} message`;
}
const errors = mock.method(console, "error", () => {}).mock;

let getToken = async () => "";
let show = (_: ListedConversation[]) => {};
const nextList = () => new Promise<ListedConversation[]>((resolve) => (show = resolve));

// The page's examples.

const metadataOf = async (id: string) => (await backend.get(id)).metadata;
assert.deepEqual(await Promise.all(["cleared", "deleted", "failed", "renamed"].map(metadataOf)), [
  {},
  { todo: "title" },
  { todo: "title" },
  { todo: "done", title: "Mine" },
]);
assert.equal(errors.callCount(), 1);
assert.equal((await backend.get(id)).policy?.strategy, "auto");

getToken = () => tokenFor(userId);
const stop = watchChats(userId, (chats) => show(chats));
let [listed] = await nextList();
assert.deepEqual([listed.metadata.title, isUnread(listed)], ["1 message", true]);
[[listed]] = await Promise.all([nextList(), markRead(userId, listed)]);
assert.ok(!isUnread(listed));

for (document.hidden of [true, false]) document.dispatchEvent(new Event("visibilitychange"));
await nextList();
const outdated = listed;
[[listed]] = await Promise.all([nextList(), backend.append(id, { role: "assistant", content: "Start at the Forum." })]);
assert.ok(isUnread(listed) && !(await markRead(userId, outdated)));
await assert.rejects(markRead("43", listed), { code: "not_owner" });

// A failed regenerate leaves a log that ends with a rewound reply.
[[listed]] = await Promise.all([nextList(), backend.rewind(id, -1)]);
[[listed]] = await Promise.all([nextList(), markRead(userId, listed)]);
assert.ok(!isUnread(listed));

assert.deepEqual((await Promise.all([nextList(), backend.delete(id)]))[0], []);
stop();
