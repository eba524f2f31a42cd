// The few parts of Node that `embedded` uses, so that the package builds with nothing but `tsc`.

declare const process: {
  arch: string;
  platform: string;
  env: Record<string, string | undefined>;
  once(event: "exit", listener: () => void): void;
  off(event: "exit", listener: () => void): void;
};

declare module "node:child_process" {
  export interface Pipe {
    ref(): void;
    unref(): void;
  }
  export interface ChildProcess extends Pipe {
    stdin: Pipe;
    stdout: Pipe;
    stderr: Pipe;
    kill(signal: string): void;
    once(event: "error" | "close", listener: (cause: unknown) => void): void;
  }
  export function spawn(program: string, args: string[], options: { env: object }): ChildProcess;
}

declare module "node:fs" {
  export function mkdtempSync(prefix: string): string;
  export function rmSync(path: string, options: { recursive: true; force: true; maxRetries: number }): void;
  export function writeFileSync(path: string, text: string, options: { mode: number }): void;
}

declare module "node:module" {
  export function createRequire(from: string): { resolve(name: string): string };
}

declare module "node:os" {
  export function tmpdir(): string;
}

declare module "node:path" {
  export function resolve(...paths: string[]): string;
}

declare module "node:readline" {
  export function createInterface(options: { input: object }): { on(event: "line", listener: (line: string) => void): void };
}
