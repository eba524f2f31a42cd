// The fields of `metadata.window` steer the server's windows. A page neither sets nor sees them.

import { withoutModelOutput } from "./outputs.js";
import type { StoredSteps } from "./record.js";
import type { Chunk } from "./stream.js";

export interface WindowFields {
  receipt?: string;
  billed_tokens?: number;
  cached_tokens?: number;
  reserved_tokens?: number;
  steps?: StoredSteps;
  /** The model behind an alias, as its response has named it. */
  model_id?: string;
  /** The reply is to a queued message. Only this package reads it. */
  from_queue?: true;
}

const FIELDS = [
  "pinned",
  "receipt",
  "billed_tokens",
  "cached_tokens",
  "reserved_tokens",
  "steps",
  "model_id",
  "from_queue",
];

/** `undefined` if nothing else is left. */
export function withoutWindow(metadata: any): any {
  // For a token, the server has already emptied it.
  const isEmpty = JSON.stringify(metadata?.window) === "{}";
  if (!isEmpty && !FIELDS.some((name) => metadata?.window?.[name] !== undefined)) return metadata;
  const { window, ...rest } = metadata;
  const others = Object.entries(window).filter(([name]) => !FIELDS.includes(name));
  if (others.length > 0) rest.window = Object.fromEntries(others);
  return Object.keys(rest).length > 0 ? rest : undefined;
}

/** Adds the fields to the message as soon as they are known, so that a reply that is stopped later has them too. */
export async function* withWindow(
  chunks: AsyncIterable<Chunk>,
  fieldsBefore: (chunk: Chunk) => WindowFields,
): AsyncGenerator<Chunk> {
  let written = "{}";
  for await (const chunk of chunks) {
    // Deltas are most of the chunks, and change none of the fields.
    const window = chunk.type.endsWith("-delta") ? undefined : fieldsBefore(chunk);
    if (window && chunk.type !== "start" && JSON.stringify(window) !== written) {
      written = JSON.stringify(window);
      yield { type: "message-metadata", messageMetadata: { window } };
    }
    yield chunk;
  }
}

export async function* forPage(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  for await (const chunk of chunks) {
    const messageMetadata = withoutWindow(chunk.messageMetadata);
    if (messageMetadata === chunk.messageMetadata) yield withoutModelOutput(chunk);
    else if (messageMetadata || chunk.type !== "message-metadata") yield { ...chunk, messageMetadata };
  }
}
