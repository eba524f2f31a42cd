// Adds the fields of `metadata.window` to a reply's stream for the server, and removes them from the page's stream.

import { REQUESTER_CHUNK } from "../tab/markers.js";
import { withoutWindow } from "./message.js";
import { withoutModelOutput } from "./outputs.js";
import type { StoredSteps } from "./record.js";
import type { Chunk } from "./sdk.js";

export interface WindowFields {
  receipt?: string;
  billed_tokens?: number;
  cached_tokens?: number;
  reserved_tokens?: number;
  steps?: StoredSteps;
  /** The model's name in the provider's response, if it differs from the name in the request, as for an alias. */
  model_id?: string;
  /** Set if the reply responds to a queued message. Only this package reads it. */
  from_queue?: true;
  /**
   * The random token of the `useStoredChat` request that began the reply, by which a tab recognises its own replies.
   * `null` clears the earlier token of a continued message. Only this package reads the field.
   */
  requester?: string | null;
}

/**
 * Inserts a metadata chunk into the stream whenever the fields of `metadata.window` change. The fields are written as
 * early as possible, so that they are stored even if the reply is stopped.
 */
export async function* withWindow(
  chunks: AsyncIterable<Chunk>,
  fieldsBefore: (chunk: Chunk) => WindowFields,
): AsyncGenerator<Chunk> {
  let written = "{}";
  for await (const chunk of chunks) {
    // Skip computing the metadata fields for delta chunks, which are the most frequent chunks and never change them.
    const window = chunk.type.endsWith("-delta") ? undefined : fieldsBefore(chunk);
    if (window && chunk.type !== "start" && JSON.stringify(window) !== written) {
      written = JSON.stringify(window);
      yield { type: "message-metadata", messageMetadata: { window } };
    }
    yield chunk;
  }
}

/**
 * Emits an extra chunk with the `requester` token, which identifies the request that began the reply, whenever that
 * token changes. The hook needs the token, but `forPage` removes it from the message's metadata.
 */
export async function* withRequester(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  let named: string | null = null;
  for await (const chunk of chunks) {
    yield chunk;
    const requester: WindowFields["requester"] = Object(chunk.messageMetadata).window?.requester;
    if (requester === undefined || requester === named) continue;
    named = requester;
    yield requesterChunk(requester);
  }
}

export function requesterChunk(requester: string | null): Chunk {
  return { type: REQUESTER_CHUNK, data: requester, transient: true } as Chunk;
}

export async function* forPage(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  for await (const chunk of chunks) {
    const messageMetadata = withoutWindow(chunk.messageMetadata);
    if (messageMetadata === chunk.messageMetadata) yield withoutModelOutput(chunk);
    else if (messageMetadata || chunk.type !== "message-metadata") yield { ...chunk, messageMetadata };
  }
}
