import assert from "node:assert/strict";

import { Fastpaca, type ListedConversation } from "fastpaca";

import { secret, url } from "./manual/reader.js";

const userId = "42";
const id = "users/42/chat-1";
const backend = new Fastpaca(url, secret, { keyName: "web" });
const writeTitle = async (messages: unknown[]) => `${messages.length} message`;
const shownSeq = 1;
const document = Object.assign(new EventTarget(), { hidden: false });

let getToken = async () => "";
let show = (_: ListedConversation[]) => {};
const nextList = () => new Promise<ListedConversation[]>((resolve) => (show = resolve));

// The page's examples.

getToken = () => tokenFor(userId);
const stop = watchChats(userId, (chats) => show(chats));
let [listed] = await nextList();
assert.deepEqual([listed.metadata.title, isUnread(listed)], ["1 message", false]);
assert.equal((await backend.get(id)).metadata.todo, undefined);

for (document.hidden of [true, false]) document.dispatchEvent(new Event("visibilitychange"));
await nextList();
[[listed]] = await Promise.all([nextList(), backend.append(id, { role: "assistant", content: "Start at the Forum." })]);
assert.ok(isUnread(listed));
stop();
