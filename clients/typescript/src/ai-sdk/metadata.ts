// Adds the fields of `metadata.window` to a reply's stream for the server, and removes them from the page's stream.

import { REQUESTER_CHUNK } from "../react/markers.js";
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
  /** The model's name in the provider's response, if the request used an alias. */
  model_id?: string;
  /** Set if the reply responds to a queued message. Only this package reads it. */
  from_queue?: true;
  /** The token of the hook's request. `null` clears a continued message's token. Only this package reads it. */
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
    // Deltas are most of the chunks, and change none of the fields.
    const window = chunk.type.endsWith("-delta") ? undefined : fieldsBefore(chunk);
    if (window && chunk.type !== "start" && JSON.stringify(window) !== written) {
      written = JSON.stringify(window);
      yield { type: "message-metadata", messageMetadata: { window } };
    }
    yield chunk;
  }
}

/** Copies each new `requester` token into a separate chunk, because `forPage` removes it from the metadata. */
export async function* withRequester(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  let named: string | null = null;
  for await (const chunk of chunks) {
    yield chunk;
    const requester: WindowFields["requester"] = Object(chunk.messageMetadata).window?.requester;
    if (requester === undefined || requester === named) continue;
    named = requester;
    yield { type: REQUESTER_CHUNK, data: requester, transient: true } as Chunk;
  }
}

export async function* forPage(chunks: AsyncIterable<Chunk>): AsyncGenerator<Chunk> {
  for await (const chunk of chunks) {
    const messageMetadata = withoutWindow(chunk.messageMetadata);
    if (messageMetadata === chunk.messageMetadata) yield withoutModelOutput(chunk);
    else if (messageMetadata || chunk.type !== "message-metadata") yield { ...chunk, messageMetadata };
  }
}
