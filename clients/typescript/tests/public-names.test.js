import assert from "node:assert/strict";
import { test } from "node:test";
import { publicNames, releasedNames } from "./public-names.js";

test("the package keeps every public name of the last release", () => {
  const names = publicNames("node_modules/fastpaca");
  const missing = releasedNames().filter((name) => !names.has(name));
  assert.deepEqual(missing, []);
});
