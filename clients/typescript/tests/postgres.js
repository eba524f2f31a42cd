// A Postgres for one test, which listens only on a socket in its own directory. Queries go through `psql`.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, chownSync, existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const run = promisify(execFile);
const DEBIAN = "/usr/lib/postgresql";
const versions = existsSync(DEBIAN) ? readdirSync(DEBIAN).map((version) => `${DEBIAN}/${version}/bin`) : [];
const bin = [...versions.reverse(), ...process.env.PATH.split(":")].find((path) => existsSync(`${path}/postgres`));

/** Starts Postgres, and returns its directory. If it is not installed, skips the test and returns `undefined`. */
export async function startPostgres(t) {
  if (bin === undefined) {
    const { FASTPACA_TEST_NO_SKIP, FASTPACA_TEST_SKIPPED = "/dev/null" } = process.env;
    assert.equal(FASTPACA_TEST_NO_SKIP, undefined, "this test cannot run. Install PostgreSQL.");
    appendFileSync(FASTPACA_TEST_SKIPPED, `Install PostgreSQL.\t${t.name}\n`);
    return t.skip("Install PostgreSQL.");
  }
  const cwd = mkdtempSync(`${tmpdir()}/postgres-`);
  // Postgres refuses to run as root.
  const nobody = process.getuid() === 0 ? { uid: 65_534, gid: 65_534 } : undefined;
  if (nobody) chownSync(cwd, nobody.uid, nobody.gid);
  const options = { cwd, ...nobody };
  await run(`${bin}/initdb`, ["--username=test", "--encoding=UTF8", "--locale=C", "--no-sync", "data"], options);
  const server = spawn(`${bin}/postgres`, ["-D", "data", "-k", cwd, "-h", "", "-F"], { ...options, stdio: "ignore" });
  t.after(async () => {
    if (server.kill("SIGQUIT")) await once(server, "exit");
    rmSync(cwd, { recursive: true });
  });
  while (!(await query(cwd, "SELECT 1").catch(() => false))) {
    assert.equal(server.exitCode, null);
    await sleep(50);
  }
  return cwd;
}

/** Runs a statement, in which `:'name'` stands for a value. Each row of its result must be one JSON value. */
export async function query(directory, statement, values = {}) {
  const variables = Object.entries(values).map(([name, value]) => `--set=${name}=${value}`);
  const connection = ["-h", directory, "-U", "test", "postgres"];
  const running = run(`${bin}/psql`, ["-XAqt", "--set=ON_ERROR_STOP=1", ...variables, ...connection]);
  running.child.stdin.on("error", () => {}).end(statement);
  const lines = (await running).stdout.split("\n").filter(Boolean);
  return lines.map((line) => JSON.parse(line));
}
