// Reading pages of events and of search results, from a simulated server.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Fastpaca } from "fastpaca";

const NODE = "http://node.invalid";
const LAST_PAGE = { conversations: [], events: [], next_cursor: null, has_more: false };

test("a search reports damage on any of its pages", async (t) => {
  const first = { ...LAST_PAGE, next_cursor: 1, has_more: true, damaged: true };
  t.mock.method(globalThis, "fetch", async (url) => Response.json(url.includes("cursor=") ? LAST_PAGE : first));
  const client = new Fastpaca(NODE);
  for (const searched of [client, client.conversation("chat")]) {
    assert.equal((await searched.search("parcel")).damaged, true);
    assert.ok(!("damaged" in (await searched.search("parcel", { cursor: 1 }))));
  }
});

for (const [nodes, wait, timeout] of [
  [1, 60, 95],
  [2, 10, 20],
  [2, 5, 10],
]) {
  test(`a wait of ${wait} s for events times out after ${timeout} s with ${nodes} node(s)`, async (t) => {
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const aborted = [];
    t.mock.method(globalThis, "fetch", async (_, { signal }) => {
      for (const ms of [1000 * timeout - 1, 1]) {
        t.mock.timers.tick(ms);
        aborted.push(signal.aborted);
      }
      return Response.json(LAST_PAGE);
    });
    await new Fastpaca(Array(nodes).fill(NODE)).conversation("chat").events({ cursor: 1, wait }).next();
    assert.deepEqual(aborted, [false, true]);
  });
}
