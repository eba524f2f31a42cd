// The fields of `metadata.window` steer the server's windows. A page neither sets nor sees them.

import type { Chunk } from "./stream.js";

export interface Bill { billed_tokens: number; reserved_tokens: number }

const FIELDS = ["pinned", "billed_tokens", "reserved_tokens"];

/** `undefined` if nothing else is left. */
export function withoutWindow(metadata: any): any {
  if (!FIELDS.some((name) => metadata?.window?.[name] !== undefined)) return metadata;
  const { window, ...rest } = metadata;
  const others = Object.entries(window).filter(([name]) => !FIELDS.includes(name));
  if (others.length > 0) rest.window = Object.fromEntries(others);
  return Object.keys(rest).length > 0 ? rest : undefined;
}

/** Adds the bill to the message as soon as it is known, so that a reply that is stopped later has it too. */
export async function* withBill(chunks: AsyncIterable<Chunk>, bill: () => Bill | undefined): AsyncGenerator<Chunk> {
  let window: Bill | undefined;
  for await (const chunk of chunks) {
    if (window === undefined && chunk.type !== "start") {
      window = bill();
      if (window) yield { type: "message-metadata", messageMetadata: { window } };
    }
    yield chunk;
  }
}

export async function* forPage(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  for await (const chunk of chunks) {
    const messageMetadata = withoutWindow(chunk.messageMetadata);
    if (messageMetadata === chunk.messageMetadata) yield chunk;
    else if (messageMetadata || chunk.type !== "message-metadata") yield { ...chunk, messageMetadata };
  }
}
