// Stores a model's response only while the message that it answers is in the transcript.
//
// The append has the request's version as `if_transcript`, so it usually takes one request. That condition also fails
// after harmless changes, such as a new message or the removal of an older one. The append is then repeated.

import type { Endpoints } from "../endpoints.js";
import { isRefused, path } from "../http/transport.js";
import type { Window } from "../types.js";

const CONDITIONAL_ATTEMPTS_MAX = 6;

/** Calls `append` with its `if_transcript`. Throws `moved_on` if the last message at the version `readAt` is gone. */
export async function appendAnswer(
  client: Endpoints,
  id: string,
  readAt: number,
  append: (if_transcript?: number) => Promise<unknown>,
): Promise<unknown> {
  let version = readAt;
  for (let attempt = 0; attempt < CONDITIONAL_ATTEMPTS_MAX; attempt++) {
    try {
      return await append(version);
    } catch (error) {
      if (!isRefused(error, "moved_on") || !("rewritten" in error.details)) throw error;
      if (error.details.rewritten && !(await isInTranscript(client, id, await lastSeq(client, id, readAt))))
        throw error;
      version = Number(error.details.current_version);
    }
  }
  // Other writers keep coming first, which must not cost the response.
  return append();
}

async function lastSeq({ http }: Endpoints, id: string, at_version: number): Promise<number> {
  const { messages, over_budget } = await http.json<Window>("GET", path(id, "/window", { at_version }));
  // The request may have had a larger budget than this window.
  return messages.reduce((last, { seq }) => Math.max(last, seq), over_budget?.seq ?? 1);
}

/** Whether the transcript has this event or a copy of it, which an edit of an older message makes. */
async function isInTranscript(client: Endpoints, id: string, seq: number): Promise<boolean> {
  let original: number | undefined;
  for await (const event of client.events(id, seq, undefined, { versions: true, media: "link" })) {
    original ??= event.copy_of ?? event.seq;
    if (!event.taken_back && (event.copy_of ?? event.seq) === original) return true;
  }
  return original === undefined;
}
