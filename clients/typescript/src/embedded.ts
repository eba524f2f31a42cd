// Runs the real server as a child process on loopback, for tests and scripts. Node only.

import { ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { createInterface } from "node:readline";

import { Fastpaca } from "./client.js";
import { rejectNarrowing } from "./data/options.js";
import { randomId, sleep } from "./http/transport.js";

const START_MAX_MS = 60_000;
/**
 * How long to retry while another process uses the data directory. After the application restarts, its previous server
 * may still be shutting down.
 */
const IN_USE_MAX_MS = 10_000;
/** How many of the server's last log lines are included in the error if the server does not start. */
const LOG_LINES_MAX = 10;
const KEY_NAME = "embedded";

export interface EmbeddedOptions {
  /**
   * The path of the server's executable. The default is the one that was installed with this package, or else
   * `fastpaca` from `PATH`.
   */
  binary?: string | undefined;
  /**
   * Settings of the server, by their names in a configuration file, such as `cors_origins`. `data_dir`, `keys_file`,
   * `log` and `log_format` cannot be set here. None by default.
   */
  settings?: Record<string, string | number | boolean> | undefined;
}

const opened = new Map<string, Promise<Fastpaca>>();

/**
 * Starts a local server with a random API key, and returns a client for it. The server stops when you call `close()`,
 * or when this process exits. `path` is the data directory: without it, the data is temporary, and is removed when the
 * server stops. While the server runs, opening the same path again returns the same client, and ignores `options`.
 */
export function embedded(path?: string, options: EmbeddedOptions = {}): Promise<Fastpaca> {
  if (path === undefined) return start(undefined, options);
  const dataDir = resolve(path);
  let client = opened.get(dataDir);
  if (client === undefined) opened.set(dataDir, (client = start(dataDir, options)));
  return client;
}

async function start(dataDir: string | undefined, options: EmbeddedOptions): Promise<Fastpaca> {
  const forget = () => dataDir !== undefined && opened.delete(dataDir);
  for (const deadline = Date.now() + IN_USE_MAX_MS; ; await sleep(250)) {
    const server = new Server(dataDir, options);
    try {
      const client = new Embedded(await server.ready(), server);
      void server.exited.then(forget);
      return client;
    } catch (error) {
      await server.stop("SIGKILL");
      if (String(error).includes("is in use by another process") && Date.now() < deadline) continue;
      forget();
      throw error;
    }
  }
}

class Embedded extends Fastpaca {
  readonly #server: Server;

  constructor(url: string, server: Server) {
    super(url, server.secret, { keyName: KEY_NAME });
    this.#server = server;
  }

  override async close(): Promise<void> {
    await super.close();
    await this.#server.stop();
  }
}

class Server {
  readonly secret = randomId();
  readonly exited: Promise<void>;
  private readonly child: ChildProcessWithoutNullStreams;
  private log: string[] = [];
  private url?: string;
  private hasExited = false;

  constructor(
    private readonly dataDir: string | undefined,
    { binary = program(), settings, ...unknown }: EmbeddedOptions,
  ) {
    rejectNarrowing(unknown);
    if (Object.keys(unknown).length > 0)
      console.warn(`fastpaca: embedded ignored these unknown options: ${Object.keys(unknown).join(", ")}`);
    const scratch = mkdtempSync(resolve(tmpdir(), "fastpaca-"));
    const keys_file = resolve(scratch, "keys.toml");
    writeFileSync(keys_file, `[${KEY_NAME}]\nsecret = "${this.secret}"\nrights = ["write"]\n`, { mode: 0o600 });
    const env = environment({
      listen: "127.0.0.1:0",
      pin_workers: false,
      segment_bytes: "16MiB",
      api_key: randomId(),
      ...settings,
      data_dir: dataDir ?? resolve(scratch, "data"),
      keys_file,
      log: "info,openraft=error,sled=warn",
      log_format: "json",
    });
    this.child = spawn(binary, ["serve", "--stop-on-stdin-close"], { env });
    for (const input of [this.child.stdout, this.child.stderr]) {
      createInterface({ input }).on("line", (line) => this.read(line));
    }

    const cleanUp = () => {
      if (dataDir === undefined) this.child.kill("SIGKILL");
      rmSync(scratch, { recursive: true, force: true, maxRetries: 3 });
    };
    process.once("exit", cleanUp);
    const advice = "Put fastpaca on PATH, pass { binary }, or install the server's package for this platform.";
    this.child.once("error", (error) => this.log.push(`${error}. ${advice}`));
    this.exited = new Promise((exited) =>
      this.child.once("close", () => {
        this.hasExited = true;
        process.off("exit", cleanUp);
        cleanUp();
        exited();
      }),
    );
  }

  async ready(): Promise<string> {
    for (const deadline = Date.now() + START_MAX_MS; !this.hasExited && Date.now() < deadline; await sleep(20)) {
      const response = this.url && (await fetch(`${this.url}/health/ready`, { method: "HEAD" }).catch(() => undefined));
      if (!this.url || !response || !response.ok) continue;
      // Unreference the child process and its pipes, so that a program can exit without calling `close`.
      for (const handle of this.handles()) handle.unref();
      return this.url;
    }
    throw new Error(`the server did not start:\n${this.log.join("\n")}`);
  }

  async stop(signal: NodeJS.Signals = this.dataDir === undefined ? "SIGKILL" : "SIGTERM"): Promise<void> {
    if (this.hasExited) return;
    for (const handle of this.handles()) handle.ref();
    this.child.kill(signal);
    await this.exited;
  }

  private handles() {
    return [this.child, ...(this.child.stdio.slice(0, 3) as Socket[])];
  }

  private read(line: string): void {
    this.log = [...this.log, line].slice(-LOG_LINES_MAX);
    if (line.includes('"event":"listening"')) this.url = `http://${JSON.parse(line).address}`;
  }
}

/**
 * Returns the server's executable from this platform's optional package, or else `fastpaca`, to be found on the PATH.
 */
function program(): string {
  try {
    const load = createRequire(import.meta.url);
    return load.resolve(`${load("../package.json").name}-server-${process.platform}-${process.arch}/fastpaca`);
  } catch {
    return "fastpaca";
  }
}

/**
 * Returns the server's environment: this process's variables, with `settings` in place of all `FASTPACA_` variables.
 */
function environment(settings: object): Record<string, string | undefined> {
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("FASTPACA_"));
  const own = Object.entries(settings).map(([name, value]) => [`FASTPACA_${name.toUpperCase()}`, String(value)]);
  return Object.fromEntries([...inherited, ...own]);
}
