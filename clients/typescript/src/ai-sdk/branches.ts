// Every version of a chat's messages as one tree, for a page that steps through them by itself.

import type { Fastpaca } from "../client.js";
import { isRefused, path } from "../http.js";
import type { ShowOptions } from "../types.js";
import { asShown, isShown, readEvents, versionOf } from "./page.js";

/** The shape of assistant-ui's `messageRepository`. */
export interface Branches<Message> {
  /** Parents come before their children, and older versions before newer ones. A message is new when it is continued. */
  messages: { parentId: string | null; message: Message }[];
  /** The last message of the branch to show. */
  headId: string | null;
  /** For `resume`. */
  version: number;
}

/**
 * Takes one request for each branch. A tree has each ID once, so it lacks messages without an ID, and a branch ends where
 * it repeats one, as after an edit under the same ID.
 */
export async function branches<Message = any>(
  client: Fastpaca,
  id: string,
  { media }: Pick<ShowOptions, "media"> = {},
): Promise<Branches<Message>> {
  const messages: Branches<Message>["messages"] = [];
  const ids = new Set<string>();
  const seqs = new Set<number>();

  /** Adds the transcript, or the branch from an event on. Returns the ID of its last message. */
  const add = async (parentId: string | null, branch?: number): Promise<string | null> => {
    const read = await readEvents(client, id, branch ?? 1, { media, branch, versions: true });
    // A switch may have given the parent a later seq than that of the branch.
    const events = read.events.slice(read.events.findIndex(({ message }) => message.id === parentId) + 1);
    const repeated = events.findIndex(({ message }) => ids.has(message.id));
    const line = repeated < 0 ? events : events.slice(0, repeated);
    const shown = new Set(
      line.filter(
        (event) => isShown(event) && event.message.id && !ids.has(event.message.id) && ids.add(event.message.id),
      ),
    );
    for (const event of line) {
      const { seq: own, versions = [] } = event;
      const isUnread = (seq: number) => seq !== own && !seqs.has(seq);
      const older = versions.slice(0, versions.indexOf(own)).filter(isUnread);
      const newer = versions.slice(versions.indexOf(own)).filter(isUnread);
      for (const seq of versions) seqs.add(seq);
      const parent = parentId;
      for (const seq of older) await add(parent, seq);
      if (shown.has(event)) {
        messages.push({ parentId, message: asShown(event) as Message });
        parentId = event.message.id;
      }
      for (const seq of newer) await add(parent, seq);
    }
    // A regenerate has rewound these replies. If it has failed, the newest is better than none.
    const { message, next_versions = [] } = line.at(-1) ?? {};
    if (message?.role !== "user" || next_versions.length === 0) return parentId;
    let newest = parentId;
    for (const seq of next_versions) seqs.add(seq);
    for (const seq of next_versions) newest = await add(parentId, seq);
    const { replies } = await client.http.json<{ replies: unknown[] }>("GET", path(id, "/replies"));
    return replies.length > 0 ? parentId : newest;
  };

  try {
    const version = await versionOf(client, id);
    return { messages, headId: await add(null), version };
  } catch (error) {
    if (isRefused(error, "not_found")) return { messages: [], headId: null, version: 0 };
    throw error;
  }
}
