// Limits the time of each test. `run` preloads this file, because Node 22 applies `--test-timeout` to a whole file,
// which a long file exceeds on a busy machine. The limit also ends a process that hangs before its first test or after
// its last.

import { beforeEach } from "node:test";

const LIMIT_SECONDS = 300;

let stage = "the start of the file";
const timer = setTimeout(() => {
  console.error(`No test has begun in the ${LIMIT_SECONDS} seconds since ${stage}.`);
  process.exit(1);
}, 1000 * LIMIT_SECONDS).unref();

beforeEach(({ name }) => {
  stage = `the start of the test "${name}"`;
  timer.refresh();
});
