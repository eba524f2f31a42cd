// What chat pages need: versions, message metadata, search, list filters, share tokens and links to files.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca, highlight } from "fastpaca";

import { all, assistant, collect, fp, model, textOf, until, user } from "./support.js";

const GIF = "data:image/gif;base64,R0lGODlhAQABAAAAACw=";
const photo = (url) => user([{ type: "image_url", image_url: { url } }]);
const urlOf = (event) => event.parts[0].image_url.url;
const asDataUrl = async (response) =>
  `data:image/gif;base64,${Buffer.from(await response.arrayBuffer()).toString("base64")}`;
const download = (url) => fetch(url).then(asDataUrl);
const open = (id) => fp.conversation(id, { format: "openai-chat" });
const inBrowser = (chat, claims) => new Fastpaca(fp.url, () => chat.token("42", claims)).conversation(chat.id);

/** Returns a function that waits until the page shows these texts, each with its version and rating. */
function page(t, chat, options) {
  const views = collect(t, (signal) =>
    inBrowser(chat, { metadata: ["rating"] }).watch({ versions: true, ...options, signal }),
  );
  const line = (event) => [
    textOf(event),
    event.versions && `${event.versions.indexOf(event.seq) + 1}/${event.versions.length}`,
    event.metadata?.rating,
  ];
  const shown = ({ events, replies }) => [
    ...events.map((event) => line(event).filter(Boolean).join(" ")),
    ...replies.map(({ text }) => text),
  ];
  return (...lines) => until(() => views.length > 0 && shown(views.at(-1)).join("|") === lines.join("|"));
}

test("a page keeps versions and ratings up to date, also on a branch that it only looks at", async (t) => {
  const chat = open("versions");
  await chat.append(user("Rome?"), assistant("Forum"), user("Then?"));
  const shows = page(t, chat);
  await shows("Rome?", "Forum", "Then?");
  await chat.append([user("And then?")], { rewind_to: 2 });
  await shows("Rome?", "Forum", "And then? 2/2");
  await chat.rewind(1);
  const fed = model("Pantheon");
  const reply = await chat.reply(fed.stream, { format: "text" });
  await shows("Rome?", "Pantheon");
  const looks = page(t, chat, { branch: 3 });
  await looks("Rome?", "Forum", "Then? 1/2");
  fed.end();
  await reply.wait();
  await shows("Rome?", "Pantheon 2/2");
  await chat.patchEvent(2, { rating: "good" });
  await looks("Rome?", "Forum 1/2 good", "Then? 1/2");

  const { seq, changed } = await chat.switch(3);
  assert.deepEqual([seq, changed], [7, true]);
  await shows("Rome?", "Forum 1/2 good", "Then? 1/2");
  await chat.patchEvent(2, { rating: null });
  for (const both of [shows, looks]) await both("Rome?", "Forum 1/2", "Then? 1/2");
});

test("replies side by side are versions of each other until one is chosen", async (t) => {
  const chat = open("compared");
  await chat.append(user("Rome?"));
  const shows = page(t, chat);
  const models = [model("Forum"), model("Pantheon")];
  const replies = [];
  for (const { stream } of models) replies.push(await chat.reply(stream, { format: "text", if_replying: "proceed" }));
  models[0].end();
  // The order of the ends decides the seqs, and the page shows the same texts while both replies are still open.
  await replies[0].wait();
  await shows("Rome?", "Forum", "Pantheon");
  models[1].end();
  await shows("Rome?", "Forum 1/2", "Pantheon 2/2");
  await chat.switch(3);
  await shows("Rome?", "Pantheon 2/2");
});

test("a page drops removed messages", async (t) => {
  const chat = open("removed");
  await chat.append(user("Rome?"), assistant("Forum"), user("Then?"));
  const shows = page(t, chat);
  await shows("Rome?", "Forum", "Then?");
  await fp.http.json("POST", "/v1/conversations/removed/compact", { from_seq: 2, to_seq: 2, replacement: [] });
  await shows("Rome?", "Then?");
});

test("a page learns why a reply left no message, also after a reload", async (t) => {
  const chat = open("outcome");
  await chat.append(user("Hello"));
  const views = collect(t, (signal) => chat.watch({ signal }));
  await until(() => views.length > 0);
  await assert.rejects((await chat.reply(() => Promise.reject(new Error("overloaded")))).wait());
  await until(() => views.at(-1).outcome?.error.message === "overloaded");
  const reloaded = collect(t, (signal) => chat.watch({ signal }));
  await until(() => reloaded.at(-1)?.outcome?.status === "failed");
  await chat.append(user("Again"));
  await until(() => views.at(-1).outcome === undefined);
});

test("a sync continues after a patch, and after a switch only with the new branch", async () => {
  const chat = open("held");
  await chat.sync([user("Rome?"), assistant("Forum")]);
  const list = [user("Rome?"), assistant("Pantheon")];
  await chat.sync(list, { rewind: true });
  await chat.patchEvent(3, { rating: 5 });
  list.push(user("Then?"));
  assert.deepEqual((await chat.sync(list)).appended, [4]);
  await chat.switch(2);
  await assert.rejects(chat.sync([...list, assistant("Dinner")]), { code: "moved_on" });
  assert.deepEqual((await chat.sync([...(await chat.messages()), user("When?")])).appended, [6]);
});

test("links load without a header, outlast the page's token, and may come back", async (t) => {
  const chat = open("a/photos ü");
  await chat.append(photo(GIF));
  const views = collect(t, (signal) => inBrowser(chat, { follow_seconds: 2 }).watch({ media: "link", signal }));
  await until(() => views.length > 0);
  const link = urlOf(views[0].events[0]);
  const quoted = link.slice(fp.url.length);
  await chat.append(photo(link), user(quoted));
  await until(() => views.at(-1).events.length === 3);
  // Each link expires with its token, which may be at any moment. The page then gets a new link.
  let response;
  await until(async () => {
    response = await fetch(urlOf(views.at(-1).events[1]));
    return response.ok || !(await response.clone().text()).includes("expired");
  });
  assert.equal(await asDataUrl(response), GIF);
  assert.deepEqual(await chat.messages(), [photo(GIF), photo(GIF), user(quoted)]);
  await until(() => urlOf(views.at(-1).events[0]) !== link);
  assert.equal(textOf(views.at(-1).events[2]), quoted);
});

test("a share token reads and searches one snapshot", async () => {
  const chat = open("shared");
  await chat.append(photo(GIF), user("My password"));
  await chat.append([user("My parcel")], { rewind_to: 1 });
  const shared = await chat.fingerprint();
  await chat.append(user("My later words"));
  const guest = inBrowser(chat, shared);
  await assert.rejects(all(inBrowser(chat, { ...shared, at_version: 1 }).events()), { status: 404 });
  const [first, ...rest] = await all(guest.events({ media: "link" }));
  assert.deepEqual([await download(urlOf(first)), ...rest.map(textOf)], [GIF, "My parcel"]);
  assert.deepEqual((await guest.search("my")).events.map(textOf), ["My parcel"]);
  await assert.rejects(guest.get(), { status: 403 });
});

test("a search of one chat passes empty pages, and continues at its cursor", async () => {
  const chat = open("long");
  await chat.append(user("First refund"), user("🙂🙂 A REFUND, please"));
  for (let batch = 0; batch < 5; batch++) await chat.append(Array(900).fill(user("x")));
  const {
    events: [{ hit }],
    next_cursor,
    trimmed,
  } = await chat.search("refund", { limit: 1 });
  assert.deepEqual(highlight(hit), [
    { text: "🙂🙂 A ", isMatch: false },
    { text: "REFUND", isMatch: true },
    { text: ", please", isMatch: false },
  ]);
  assert.deepEqual(
    [(await chat.search("refund", { cursor: next_cursor })).events.map(textOf), trimmed],
    [["First refund"], false],
  );
});

test("a search of the list collects short pages, and reports trimmed messages of any", async (t) => {
  const pages = [
    { conversations: [], next_cursor: "a", trimmed: true },
    { conversations: [{ id: "found" }], next_cursor: null },
  ];
  t.mock.method(globalThis, "fetch", async (url) => Response.json(pages[Number(url.includes("cursor=a"))]));
  assert.deepEqual(await fp.search("refund"), {
    conversations: [{ id: "found" }],
    next_cursor: null,
    has_more: false,
    trimmed: true,
  });
});

test("the list is filtered by tags, by absent keys and by words", async () => {
  const chats = {
    a: { tags: ["work", "travel"] },
    b: { tags: ["work"], archived: true },
    c: { tags: ["work"], title: "Trip" },
  };
  for (const [name, metadata] of Object.entries(chats))
    await fp.conversation(`list/${name}`, { metadata }).append(user("A trip"));
  const listed = async (filters) =>
    (await all(fp.conversations({ prefix: "list/", ...filters }))).map(({ id, replying }) => [id, replying]);
  assert.deepEqual(await listed({ metadata: { tags: ["travel", "work"] } }), [["list/a", false]]);
  const { conversations } = await fp.search("TRIP", { prefix: "list/", not_metadata: { archived: true } });
  assert.deepEqual(
    conversations.map(({ id, hit }) => [id, hit.snippet]),
    [
      ["list/c", "A trip"],
      ["list/a", "A trip"],
    ],
  );
});
