// Followers learn that a restore has replaced the history, whenever they return.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { test } from "node:test";
import { promisify } from "node:util";

import { Fastpaca } from "fastpaca";

import { collect, freePort, KEY, node, textOf, until, user } from "./support.js";

const told = (frames) =>
  frames.filter(({ type }) => type !== "window").map(({ type, event }) => (event ? textOf(event) : type));

test("open and returning followers get a reset, and an empty cluster is no erasure", async (t) => {
  const port = await freePort();
  const [lost, restored] = [node(t, port), node(t, port)];
  const env = { PATH: process.env.PATH, FASTPACA_API_KEY: KEY };
  const run = (...args) => promisify(execFile)("fastpaca", [...args, "--url", lost.url], { env });
  const open = () => new Fastpaca(lost.url, KEY).conversation("room");
  const backup = `${mkdtempSync("restore-")}/night.backup`;
  await lost.start();
  await open().append(user("kept"));
  await run("backup", backup);
  await open().append(user("lost"));
  const frames = collect(t, (signal) => open().follow(0, { signal }));
  const views = collect(t, (signal) => open().watch({ signal }));
  const shows = (...texts) => until(() => views.at(-1)?.events.map(textOf).join() === texts.join());
  await shows("kept", "lost");
  await until(() => told(frames).includes("lost"));
  const { version, history } = frames.at(-1);

  await lost.kill();
  await restored.start();
  await shows();
  await until(() => told(frames).at(-1) === "reset");
  await run("restore", "--from-backup", backup);
  await until(() => frames.at(-1).history !== history);
  await open().append(user("new"), user("newer"));
  await shows("kept", "new", "newer");
  await until(() => told(frames).includes("newer"));
  assert.deepEqual(told(frames), ["kept", "lost", "reset", "reset", "new", "newer"]);
  assert.ok(views.every(({ status }) => status === "active"));

  const late = open().follow(version, { history });
  assert.deepEqual((await late.next()).value, { type: "reset", version: 3, history: frames.at(-1).history });
  await late.return();
  await open().erase();
  await until(() => views.at(-1).status === "erased");
});
