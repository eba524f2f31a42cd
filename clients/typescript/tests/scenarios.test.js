// Runs `clients/scenarios.json`, as the Python package does, so that both agree in names and behaviour.
// `clients/python/tests/test_scenarios.py` describes the steps.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Refused } from "fastpaca";

import scenarios from "./scenarios.json" with { type: "json" };
import { all, fp } from "./support.js";

/** What `actual` has in the places that `expected` names. */
function partOf(actual, expected) {
  if (typeof expected === "string")
    return new RegExp(`^${expected.replaceAll("*", ".*")}$`, "s").test(actual) ? expected : actual;
  if (Array.isArray(expected))
    return actual?.length === expected.length ? expected.map((each, at) => partOf(actual[at], each)) : actual;
  if (typeof expected !== "object" || !expected || !actual) return actual;
  return Object.fromEntries(Object.entries(expected).map(([name, value]) => [name, partOf(actual[name], value)]));
}

async function run(target, method, { args = [], options }) {
  try {
    const result = await target[method.replace(/_(.)/g, (_, letter) => letter.toUpperCase())](
      ...args.map((given) => (given?.returns ? async () => given.returns : given)),
      ...(options ? [options] : []),
    );
    return { result: result?.[Symbol.asyncIterator] ? await all(result) : result };
  } catch (error) {
    if (error instanceof Refused) return { error };
    throw error;
  }
}

for (const { name, conversation, steps } of scenarios) {
  test(name, async () => {
    const id = crypto.randomUUID();
    const kept = { id, other: `${id}-other` };
    let chat = fp.conversation(id, conversation);
    for (const given of steps) {
      const { call, keep, args, options, ...expected } = JSON.parse(
        JSON.stringify(given).replace(/"\$(\w+)"/g, (_, name) => JSON.stringify(kept[name])),
      );
      if (call === "new") {
        chat = fp.conversation(id, conversation);
        continue;
      }
      const [target, method] = call.split(".");
      const outcome = await run(target === "chat" ? chat : fp, method, { args, options });
      assert.deepEqual(
        [call, partOf(outcome, expected), outcome.error && "error"],
        [call, expected, expected.error && "error"],
      );
      if (keep) kept[keep] = outcome.result[keep];
    }
  });
}
