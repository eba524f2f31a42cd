import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { Fastpaca } from "fastpaca";
import { embedded } from "fastpaca/embedded";

import { all, assistant, collect, fp, KEY, proxy, textOf, until, user } from "./support.js";

const ids = (conversations) => conversations.map(({ id }) => id);

test("a program survives a lossy network", async (t) => {
  let appends = 0;
  let streams = 0;
  const { url } = await proxy(t, ({ method, url }) => {
    if (method === "POST" && url.endsWith("/events") && ++appends % 7 === 0) return "lost";
    if (url.includes("/stream") && ++streams <= 3) return 1500;
  });
  const { stdout } = await promisify(execFile)("node", ["example-program.js", url, "lossy-program"], {
    env: { ...process.env, FASTPACA_API_KEY: KEY },
  });
  assert.equal(
    stdout,
    'window: 11 messages, Questions about stock\nstream: true compaction of {"from_seq":1,"to_seq":20}\n',
  );
  assert.ok(appends > 30 && streams > 3);
});

test("an append rejects the removed option `replace`", async () => {
  const chat = fp.conversation("replaced", { format: "openai-chat" });
  await assert.rejects(chat.append([user("Hi.")], { replace: true }), /`replace` was removed/);
  await assert.rejects(fp.get(chat.id), { code: "not_found" });
});

test("following from now loses nothing when the link breaks before the first frame", async (t) => {
  await fp.put("from-now");
  let isDown = false;
  const relay = await proxy(t, () => (isDown ? "down" : undefined));
  const frames = collect(t, (signal) => new Fastpaca(relay.url, KEY).follow("from-now", undefined, { signal }));
  await until(() => relay.bytes > 0);
  await fp.get("from-now");
  isDown = true;
  relay.cut();
  await fp.append("from-now", user("during the cut"));
  isDown = false;
  await until(() => frames.some((frame) => frame.seq === 1));
});

test("following ends with the conversation, also from its last version", async () => {
  await fp.append("ends", user("Hello"), { create: {}, close: true });
  assert.deepEqual(
    (await all(fp.follow("ends", 0))).map(({ type }) => type).filter((type) => type !== "window"),
    ["event", "tombstoned"],
  );
  assert.deepEqual(await all(fp.follow("ends", 2)), []);
});

test("a proxy's error page is retried, and a wrong key is not", async (t) => {
  let requests = 0;
  const { url } = await proxy(t, () => (++requests === 1 ? "down" : undefined));
  assert.equal((await new Fastpaca(url, KEY).put("proxied")).id, "proxied");
  await assert.rejects(new Fastpaca(url, "wrong").get("proxied"), { name: "Refused", status: 401 });
  await assert.rejects(all(new Fastpaca(url, "wrong").follow("proxied")), { status: 401 });
  assert.equal(requests, 4);
});

test("a URL without a scheme, and an ID that is a path, are named as the cause", async () => {
  assert.throws(() => new Fastpaca("localhost:4000"), /must begin with http/);
  await assert.rejects(fp.get(".."), { code: "invalid_id" });
  await assert.rejects(fp.redact("chat", ".."), { code: "invalid_id" });
  assert.equal((await new Fastpaca(`${fp.url}/`, KEY).put("a/b ü?")).id, "a/b ü?");
});

test("events are paged in both orders", async () => {
  for (const create of [{}, undefined]) await fp.append("long", Array(600).fill(user("x")), { create });
  const seqs = async (...range) => (await all(fp.events("long", ...range))).map(({ seq }) => seq);
  const expected = Array.from({ length: 1150 }, (_, at) => at + 11);
  assert.deepEqual(await seqs(11, 1160), expected);
  assert.deepEqual(await seqs(11, 1160, { order: "desc" }), expected.reverse());
  assert.deepEqual(await seqs(1, undefined, { order: "desc", limit: 2 }), [1200, 1199]);
});

test("conversations are listed, renamed, forked and erased", async () => {
  for (const id of ["u/a", "u/b", "u/c"])
    await fp.conversation(id, { metadata: { user: id === "u/b" ? 7 : 42 } }).append(user(id), assistant("Hi"));
  assert.deepEqual(ids(await all(fp.conversations({ metadata: { user: 42 } }))), ["u/a", "u/c"]);

  const chat = fp.conversation("u/a");
  const { updated_at } = await chat.get();
  const renamed = await chat.update({ metadata: { title: "First" }, touch: false });
  assert.deepEqual([renamed.metadata, renamed.updated_at], [{ user: 42, title: "First" }, updated_at]);
  assert.deepEqual(ids(await all(fp.conversations({ prefix: "u/", order: "updated", limit: 2 }))), ["u/c", "u/b"]);

  assert.deepEqual((await (await chat.fork("fork", 1)).messages()).map(textOf), ["u/a"]);
  await chat.erase();
  await assert.rejects(chat.append(user("again")), { code: "erased" });
  await assert.rejects(chat.update({ token_budget: 9 }), { code: "not_found" });
  assert.deepEqual(await chat.messages(), []);
});

test("messages leave out notes and what was rewound or redacted", async (t) => {
  let rewinds = 0;
  const { url } = await proxy(t, (request) =>
    request.url.endsWith("/rewind") && ++rewinds === 1 ? "lost" : undefined,
  );
  const chat = new Fastpaca(url, KEY).conversation("shown", { format: "openai-chat" });
  await chat.append(user("secret"), user("Hello"), assistant("Goodbye"));
  await chat.rewind(-1);
  await chat.append(assistant("Hi"));
  await chat.note("handover", { to: "support" });
  await fp.redact("shown", 1);
  assert.deepEqual(await chat.messages(), [user("Hello"), assistant("Hi")]);
  assert.equal((await all(chat.events())).length, 5);
});

test("summaries are written in the background, and reach every format with the instructions", async () => {
  const prompts = [];
  const chat = fp.conversation("summed", {
    format: "openai-chat",
    token_budget: 400,
    policy: "last_n",
    summarise: (prompt) => (prompts.push(prompt), "GIST"),
  });
  for (let turn = 1; turn <= 12; turn++)
    await chat.append(user(`Question ${turn}. `.repeat(5)), assistant("Yes. ".repeat(10)));
  await chat.append(user("And now?"));
  await Promise.all([chat.request(), chat.request()]);
  await chat.summarise();
  assert.equal(prompts.filter((prompt) => prompt.includes("Question 1.")).length, 1);

  const prompt = {
    "openai-chat": (request) => request.messages[0],
    "openai-responses": (request) => [request.instructions, request.input[0]],
    anthropic: (request) => request.system,
    gemini: (request) => request.config.systemInstruction,
    "gemini-interactions": (request) => request.system_instruction,
    bedrock: (request) => request.system,
    "ai-sdk": (request) => request.system,
  };
  for (const [format, of] of Object.entries(prompt)) {
    const request = await chat.request({ format, instructions: "Be brief." });
    assert.match(JSON.stringify(of(request)), /Be brief\..*GIST/, format);
    assert.doesNotMatch(JSON.stringify(request), /Question 1\./);
  }
  assert.equal((await chat.messages()).length, 25);
});

test("a summary of a message that was redacted meanwhile is written again", async () => {
  const chat = fp.conversation("stale", { format: "openai-chat", token_budget: 400 });
  await chat.append(
    user("PASSPORT"),
    ...Array(10)
      .fill([assistant("Yes. ".repeat(20)), user("More?")])
      .flat(),
  );
  await chat.summarise(async (prompt) => {
    if (!prompt.includes("PASSPORT")) return "GIST";
    await fp.redact("stale", 1);
    return "PASSPORT";
  });
  assert.equal((await chat.request()).messages[0].content.includes("GIST"), true);
});

test("a failed summary and a misspelt setting are warnings", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const client = new Fastpaca(fp.url, KEY);
  const chat = client.conversation("warned", { format: "anthropic", token_budget: 100, summarise: () => "" });
  await chat.append(
    ...Array(10)
      .fill([assistant("Yes. ".repeat(10)), user("More?")])
      .flat(),
  );
  await chat.request();
  await client.close();
  for (const _ of [1, 2]) await client.put("warned", { budget: 5 });
  const warnings = warn.mock.calls.map((call) => call.arguments.join(" ")).filter((text) => !text.includes("explain"));
  assert.equal(warnings.length, 2);
  assert.match(warnings.join("\n"), /empty summary\n.*unknown names: budget/);
});

test("a summariser that rejects its input gets less", async () => {
  const rejected = [];
  const summarise = (characters) => (prompt) => {
    if (prompt.length <= characters) return "All about stock.";
    rejected.push(prompt);
    throw Object.assign(new Error("E4711"), { status: 400 });
  };
  const chat = new Fastpaca(fp.url, KEY).conversation("backlog", { format: "anthropic", token_budget: 4_000 });
  await chat.append(...Array.from({ length: 600 }, (_, at) => (at % 2 ? assistant : user)(`Message ${at} on stock.`)));
  await assert.rejects(chat.summarise(summarise(0)), /E4711/);
  assert.ok(rejected.splice(0).length <= 4);
  assert.ok((await chat.summarise(summarise(5_000))) > 1);
  assert.ok([1, 2].includes(rejected.length));
});

test("an option that has no effect is a warning", async (t) => {
  const warn = t.mock.method(console, "warn", () => {});
  const client = new Fastpaca(fp.url, KEY, { keyname: "web" });
  for (const token_budget of [100, 100, 200])
    await client.conversation("settled", { token_budget, policy: { strategy: "last_n" } }).append(user("Hello"));
  await client.close();
  await client.conversation("settled").watch({ latest: 1 }).next();
  await client.put("misspelt", { budget: 5 });
  const warnings = warn.mock.calls.map((call) => call.arguments[0]);
  assert.equal(warnings.length, 4, warnings.join("\n"));
  assert.match(warnings.join("\n"), /keyname\n.*given token_budget\..*\n.*latest\n.*budget/);
});

test("a list of conversations continues at a cursor", async () => {
  for (const id of ["p/a", "p/b", "p/c"]) await fp.put(id);
  const first = await fp.conversationPage({ prefix: "p/", limit: 2 });
  const rest = await all(fp.conversations({ prefix: "p/", cursor: first.next_cursor }));
  assert.deepEqual([ids(first.conversations), ids(rest)], [["p/a", "p/b"], ["p/c"]]);
});

test("messages of another format are translated", async () => {
  await fp.append(
    "foreign",
    [
      { role: "user", parts: [{ text: "Hello" }] },
      { role: "model", parts: [{ text: "Hi" }, { functionCall: { name: "look", args: {} } }] },
    ],
    { format: "gemini", create: {} },
  );
  const [asked, called] = await fp.conversation("foreign", { format: "openai-chat" }).messages();
  assert.deepEqual([asked, called.tool_calls[0].function.name], [user("Hello"), "look"]);
});

test("a sync sends only what is new, exactly once, and rewinds only when it may", async (t) => {
  const sizes = [];
  const { url } = await proxy(t, ({ url, headers }) =>
    url.endsWith("/sync") && sizes.push(Number(headers["content-length"])) === 2 ? "lost" : undefined,
  );
  const chat = new Fastpaca(url, KEY).conversation("synced", { format: "openai-chat" });
  const list = [{ role: "system", content: "Monday" }, user("Long ".repeat(1000))];
  await chat.sync(list);
  list[0].content = "Tuesday";
  list.push(assistant("Yes"), user("Yes"));
  assert.deepEqual((await chat.sync(list)).appended, [2, 3]);
  assert.deepEqual(
    sizes.map((size) => size > 1000),
    [true, false, false],
  );

  list[3].content = "No";
  await assert.rejects(chat.sync(list), { code: "moved_on" });
  assert.deepEqual((await chat.sync(list, { rewind: true })).rewound, { from_seq: 3, to_seq: 3 });
  assert.deepEqual(await chat.messages(), list.slice(1));
});

test("a sync keeps what others have appended, and does not repeat it when the list gains it", async () => {
  const chat = fp.conversation("shared", { format: "openai-chat" });
  const list = [user("Hello")];
  await chat.sync(list);
  await fp.append("shared", assistant("Hi"));
  assert.equal((await chat.sync(list)).unseen, 1);
  list.push(assistant("Hi"), user("Bye"));
  assert.deepEqual((await chat.sync(list)).appended, [3]);
  assert.deepEqual(await chat.messages(), list);
});

test("bytes are sent as base64", async () => {
  const chat = fp.conversation("bytes", { format: "bedrock" });
  await chat.append({
    role: "user",
    content: [{ document: { format: "txt", name: "a", source: { bytes: Buffer.from("Hello") } } }],
  });
  assert.equal((await chat.messages())[0].content[0].document.source.bytes, "SGVsbG8=");
});

test("an embedded server keeps the data of a path, and is shared", async () => {
  const path = mkdtempSync("data-");
  const first = await embedded(path);
  assert.equal(await embedded(`./${path}`), first);
  await first.conversation("kept").append(user("Hello"));
  // A second copy of the module stands for a reloaded process, which starts before the first server has stopped.
  const reloaded = await import(`${import.meta.resolve("fastpaca/embedded")}?reloaded`);
  const [second] = await Promise.all([reloaded.embedded(path), sleep(500).then(() => first.close())]);
  assert.equal((await second.get("kept")).last_seq, 1);
  await second.close();
  const third = await embedded(path);
  assert.notEqual(third, first);
  await third.close();
  await assert.rejects(embedded(undefined, { binary: "./missing" }), /Put fastpaca on PATH/);
  await assert.rejects(embedded(undefined, { settings: { console: "perhaps" } }), /FASTPACA_CONSOLE/);
});

for (const [how, end] of [
  ["ends", ""],
  ["is killed", "process.kill(process.pid, 'SIGKILL')"],
]) {
  test(`an embedded server stops when its parent ${how}`, async () => {
    const env = { ...process.env, TMPDIR: mkdtempSync(`${process.cwd()}/tmp-`), FASTPACA_LISTEN: "nonsense" };
    const program = `import { embedded } from "fastpaca/embedded"; console.log((await embedded()).url); ${end}`;
    const [url] = await once(execFile("node", ["--input-type=module", "-e", program], { env }).stdout, "data");
    await until(() =>
      fetch(`${url.trim()}/health/live`).then(
        () => false,
        () => true,
      ),
    );
    if (how === "ends") await until(() => readdirSync(env.TMPDIR).length === 0);
  });
}

test("a handle redacts and deletes", async () => {
  const chat = fp.conversation("removed", { format: "openai-chat" });
  await chat.append(user("SECRET"), user("Hello"));
  await chat.redact(1);
  await chat.delete();
  assert.deepEqual([await chat.messages(), (await chat.get()).status], [[user("Hello")], "tombstoned"]);
});

test("a stored base lets a new handle send only what is new, so a rewound message does not return", async () => {
  const open = () => fp.conversation("based", { format: "openai-chat" });
  const list = [user("One"), assistant("Rewound")];
  const { base } = await open().sync(list);
  await open().rewind(1);
  await open().sync([...list, user("Two")], { base: JSON.parse(JSON.stringify(base)) });
  assert.deepEqual(await open().messages(), [user("One"), user("Two")]);
});

test("a sync whose base is of another history sends the whole list", async () => {
  const list = [user("Write"), assistant("Part 1"), user("continue")];
  const { base } = await fp.conversation("lost", { format: "openai-chat" }).sync(list.slice(0, 2));
  // As after a restore: this log is at the same version, but lacks the reply.
  const chat = fp.conversation("restored", { format: "openai-chat" });
  await chat.append(list[0]);
  await chat.update({ metadata: { title: "Story" } });
  assert.deepEqual((await chat.sync(list, { base })).appended, [2, 3]);
});

test("lists and errors have the names that mean the same in Python", async () => {
  for (const [id, tags] of [
    ["a", ["x", "y", "z"]],
    ["b", ["x"]],
    ["c", ["y", "x"]],
    ["d", ["x", "y"]],
  ])
    await fp.put(`tagged-${id}`, { metadata: { tags } });
  const listed = await all(
    fp.conversations({
      prefix: "tagged-",
      metadata: { tags: "x" },
      metadata_contains: { tags: ["y"] },
      max_results: 2,
    }),
  );
  assert.deepEqual(
    listed.map(({ id }) => id),
    ["tagged-a", "tagged-c"],
  );
  await assert.rejects(fp.get("unknown"), ({ body }) => body.error === "not_found" && typeof body.message === "string");
});

test("an update creates a missing conversation with the handle's settings, but only if asked to", async () => {
  const chat = fp.conversation(crypto.randomUUID(), { owned_by: { user: "ann" }, token_budget: 900 });
  await assert.rejects(chat.update({ metadata: { title: "Late" } }), { code: "not_found" });
  const { metadata, token_budget } = await chat.update({ metadata: { title: "New" }, create: true });
  assert.deepEqual([metadata, token_budget], [{ user: "ann", title: "New" }, 900]);
});
