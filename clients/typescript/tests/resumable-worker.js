// One process of an application with the routes of "Keep your database": `resumable-worker.js POSTGRES MODEL_URL`.
// It prints its port, and ends with its standard input. Its model streams the body of a request to `MODEL_URL`.

import { once } from "node:events";
import { createServer } from "node:http";
import { Readable } from "node:stream";
import { json } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";

import { Fastpaca } from "fastpaca";
import { resumable } from "fastpaca/ai-sdk";

import { query } from "./postgres.js";
import * as ai from "./sdk-version.js";

const [postgres, modelUrl] = process.argv.slice(2);
const sql = (statement, values) => query(postgres, statement, values);

async function* parts(body) {
  yield { type: "text-start", id: "0" };
  for await (const delta of body.pipeThrough(new TextDecoderStream())) yield { type: "text-delta", id: "0", delta };
  yield { type: "text-end", id: "0" };
  yield { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } };
}

const model = {
  specificationVersion: ai.MODEL_VERSION,
  provider: "test",
  modelId: "test",
  supportedUrls: {},
  async doStream({ prompt, abortSignal: signal }) {
    const { body } = await fetch(modelUrl, { method: "POST", body: JSON.stringify(prompt), signal });
    return { stream: ReadableStream.from(parts(body)) };
  },
};

const FILL = "UPDATE messages SET message = :'message', status = :'status' WHERE id = :'id' AND status = 'pending'";
const streams = resumable(new Fastpaca(), {
  idle_seconds: 5,
  save: (id, message, status) => sql(FILL, { id, message: JSON.stringify(message ?? null), status }),
});

const rowsOf = (chat) => sql("SELECT to_jsonb(messages) FROM messages WHERE chat = :'chat' ORDER BY number", { chat });
const pendingIds = async (chat) =>
  (await rowsOf(chat)).filter(({ status }) => status === "pending").map(({ id }) => id);
const insert = (chat, id, status, message = null) =>
  sql("INSERT INTO messages VALUES (:'chat', :'id', :'status', :'message')", {
    chat,
    id,
    status,
    message: JSON.stringify(message),
  });

async function load(chat) {
  for (const id of await pendingIds(chat)) await streams.settle(chat, id);
  const rows = await rowsOf(chat);
  const pending = rows.find((row) => row.status === "pending")?.id;
  return { messages: rows.flatMap((row) => row.message ?? []), pending };
}

async function route(request) {
  const [, chat, stream] = request.url.split("/");
  if (request.method === "GET") return stream ? streams.resume(chat, stream) : Response.json(await load(chat));
  for (const id of await pendingIds(chat)) await streams.stop(chat, id);
  if (request.method === "DELETE") return new Response(null, { status: 204 });
  const message = (await json(request)).messages.at(-1);
  await insert(chat, message.id, "sent", message);
  const messages = await ai.convertToModelMessages((await load(chat)).messages);
  const id = crypto.randomUUID();
  await insert(chat, id, "pending");
  const source = (abortSignal) =>
    ai.toUIMessageStream({ stream: ai.streamText({ model, messages, abortSignal }).stream });
  return (await streams.start(chat, id, source)).response;
}

const server = createServer(async (request, out) => {
  const { status, headers, body } = await route(request);
  out.writeHead(status, Object.fromEntries(headers));
  // A page may leave at any time.
  await pipeline(body ? Readable.fromWeb(body) : [], out).catch(() => {});
});
await once(server.listen(0, "127.0.0.1"), "listening");
console.log(server.address().port);
process.stdin.on("end", () => process.exit()).resume();
