// The package in Cloudflare's runtime, without its compatibility layer for Node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";

import { history } from "fastpaca/ai-sdk";

import { fp, KEY, textOf } from "./support.js";

const { default: workerd, compatibilityDate } = createRequire(import.meta.url)("workerd");
const DIST = "node_modules/fastpaca/dist";

const WORKER = `
import { Fastpaca } from "./index.js";
import { turn } from "./ai-sdk.js";

export default {
  async fetch(incoming, env, context) {
    const { request, save, done } = await turn(new Fastpaca(env.URL, env.KEY), await incoming.json(), { context_tokens: 8_000 });
    context.waitUntil(done);
    const delta = "You said: " + JSON.stringify(request.messages).match(/Hello/);
    const chunks = [{ type: "text-start", id: "0" }, { type: "text-delta", id: "0", delta }, { type: "text-end", id: "0" }];
    return Response.json(await Array.fromAsync(save(ReadableStream.from(chunks))));
  },
};`;

function config() {
  const files = readdirSync(DIST, { recursive: true }).filter((file) => file.endsWith(".js") && file !== "embedded.js");
  return `using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      sockets = [(name = "http", address = "127.0.0.1:0", service = "main")],
      services = [
        (name = "fastpaca", external = (address = "${new URL(fp.url).host}", http = ())),
        (name = "main", worker = (
          compatibilityDate = "${compatibilityDate}",
          compatibilityFlags = ["no_nodejs_compat", "no_nodejs_compat_v2"],
          globalOutbound = "fastpaca",
          bindings = [(name = "URL", text = "${fp.url}"), (name = "KEY", text = "${KEY}")],
          modules = [(name = "worker.js", esModule = embed "worker.js"), ${files.map((file) => `(name = "${file}", esModule = embed "${DIST}/${file}")`)}],
        )),
      ],
    );`;
}

test("a turn runs under workerd", async (t) => {
  writeFileSync("worker.js", WORKER);
  writeFileSync("worker.capnp", config());
  const runtime = spawn(workerd, ["serve", "worker.capnp", "--control-fd=3"], {
    stdio: ["ignore", "inherit", "inherit", "pipe"],
  });
  t.after(() => runtime.kill("SIGKILL"));
  const [listening] = await Promise.race([once(runtime.stdio[3], "data"), once(runtime, "exit")]);
  assert.equal(runtime.exitCode, null);

  const body = JSON.stringify({
    id: "worker",
    message: { id: "u1", role: "user", parts: [{ type: "text", text: "Hello" }] },
  });
  const response = await fetch(`http://127.0.0.1:${JSON.parse(listening).port}`, { method: "POST", body });
  assert.deepEqual(
    (await response.json()).map(({ type }) => type),
    ["start", "text-start", "text-delta", "text-end", "finish"],
  );
  assert.deepEqual((await history(fp, "worker")).messages.map(textOf), ["Hello", "You said: Hello"]);
});
