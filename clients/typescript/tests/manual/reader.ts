// What a reader of the manual has: a server with the key `web`, and models. The environment names them.

import { spawn } from "node:child_process";
import { on } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import "../providers.js";

export const secret = crypto.randomUUID();

const cwd = mkdtempSync("reader-");
writeFileSync(`${cwd}/keys.toml`, `[web]\nsecret = "${secret}"\nrights = ["write"]\n`, { mode: 0o600 });
const env = {
  PATH: process.env.PATH,
  FASTPACA_LISTEN: "127.0.0.1:0",
  FASTPACA_KEYS_FILE: "keys.toml",
  FASTPACA_INDEXED_METADATA: "user,todo",
  FASTPACA_LOG_FORMAT: "json",
  FASTPACA_API_KEY: crypto.randomUUID(),
  FASTPACA_PIN_WORKERS: "false",
  FASTPACA_SEGMENT_BYTES: "16MiB",
};
const server = spawn("fastpaca", ["serve", "--stop-on-stdin-close"], { cwd, env });
after(() => server.kill("SIGKILL"));

async function ready(): Promise<string> {
  let log = "";
  for await (const [line] of on(createInterface({ input: server.stderr }), "line", { close: ["close"] })) {
    log += `\n${line}`;
    if (!line.includes('"event":"listening"')) continue;
    const url = `http://${JSON.parse(line).address}`;
    while (!(await fetch(`${url}/health/ready`, { method: "HEAD" })).ok) await sleep(20);
    return url;
  }
  throw new Error(`the server did not start:${log}`);
}

export const url = await ready();
Object.assign(process.env, { FASTPACA_URL: url, FASTPACA_API_KEY: secret });
