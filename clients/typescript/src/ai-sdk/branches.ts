// Loads all message versions of a chat as one tree, for a page that lets the user switch between them.

import type { Fastpaca } from "../client.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { isRefused, path } from "../http/transport.js";
import type { FormattedEvent, ShowOptions } from "../types.js";
import type { UIMessage } from "./message.js";
import { asShown, isShown, readEvents, stateOf } from "./page.js";

/** A chat's messages as a tree, in the shape of assistant-ui's `messageRepository`. */
export interface Branches<Message> {
  /**
   * Every message with its parent's ID. Parents come before their children, and older versions before newer ones. A
   * continued message is ordered by the time of its continuation.
   */
  messages: { parentId: string | null; message: Message }[];
  /** The ID of the last message in the current branch, or `null` for an empty chat. */
  headId: string | null;
  /** The chat's version when it was read. Pass it to `resume`, so that a reply that has ended since is replayed. */
  version: number;
  /**
   * An ID that changes when the server is restored from a backup. A restored server reuses version numbers, so two
   * values of `version` are comparable only if this ID is the same.
   */
  history?: string;
}

type Event = FormattedEvent<UIMessage>;

interface Node {
  parentId: string | null;
  event: Event;
}

/**
 * Loads a chat with all its edits and regenerated replies, as a tree. This takes at least one request for each branch.
 * IDs are unique in the tree, so it omits messages without an ID, and the old text of a message that was edited under
 * the same ID.
 */
export async function branches<Message = any>(
  client: Fastpaca,
  id: string,
  { media, ...rest }: Pick<ShowOptions, "media"> & OwnerOptions = {},
): Promise<Branches<Message>> {
  // As the `load` of `serveChat`, this function is given a range, but always loads the whole chat.
  client = owned(client, id, rest, ["limit", "cursor", "from_seq"]);
  const nodes = new Map<string, Node>();
  /**
   * Maps the first seq of each unread branch to its parent message's ID. The loop over this map also visits the entries
   * that are added while the loop runs.
   */
  const unread = new Map<number, string | null>();
  const seqs = new Set<number>();
  const isKnown = (event?: Event) => {
    const node = event && nodes.get(event.message.id);
    return node !== undefined && originOf(node.event) === originOf(event!);
  };

  /**
   * Adds one branch's messages to the tree, and returns the ID of the branch's last message. `branch` is the seq at
   * which the branch starts. If `branch` is omitted, adds the current transcript.
   */
  const add = async (parentId: string | null, branch?: number): Promise<string | null> => {
    const read = await readEvents(client, id, branch ?? 1, { media, branch, versions: true });
    // Skip the events up to and including the parent message, which are already in the tree. The read can return them
    // because switching the transcript to another branch copies messages, which may give the parent a later seq than
    // `branch`.
    const events = read.events.slice(read.events.findIndex(({ message }) => message.id === parentId) + 1);
    for (const [at, event] of events.entries()) {
      const isRepeated = nodes.has(event.message.id);
      if (isRepeated && branch === undefined) continue;
      // Stop reading this branch at the old text of an edited message, whose ID is already in the tree. Continue only
      // if the edit kept the later messages, because the other versions of those messages are found only on this
      // branch.
      if (isRepeated && !isKnown(event) && !isKnown(events[at + 1])) return parentId;
      seqs.add(event.seq);
      for (const seq of event.versions ?? []) if (!seqs.has(seq)) unread.set(seq, parentId);
      if (!isShown(event) || !event.message.id) continue;
      if (!isRepeated) nodes.set(event.message.id, { parentId, event });
      parentId = event.message.id;
    }
    // Handle a branch that ends with a user message whose replies were rewound by a regenerate. Add those replies to
    // the tree. If this is the current branch and no reply is running, the regenerate failed, so show the newest old
    // reply.
    const { message, next_versions = [] } = events.at(-1) ?? {};
    if (message?.role !== "user" || next_versions.length === 0) return parentId;
    for (const seq of next_versions) if (!seqs.has(seq)) unread.set(seq, parentId);
    if (branch !== undefined) return parentId;
    const { replies } = await client.http.json<{ replies: unknown[] }>("GET", path(id, "/replies"));
    return replies.length > 0 ? parentId : add(parentId, next_versions.at(-1));
  };

  try {
    const { version, history } = await stateOf(client, id);
    const headId = await add(null);
    for (const [seq, parentId] of unread) if (!seqs.has(seq)) await add(parentId, seq);
    const messages = inOrder(nodes.values()).map(({ parentId, event }) => ({
      parentId,
      message: asShown(event) as Message,
    }));
    return { messages, headId, version, ...(history && { history }) };
  } catch (error) {
    if (isRefused(error, "not_found")) return { messages: [], headId: null, version: 0 };
    throw error;
  }
}

function originOf({ seq, copy_of }: Event): number {
  return copy_of ?? seq;
}

/** Sorts the nodes depth first, with older versions before newer ones. */
function inOrder(nodes: Iterable<Node>): Node[] {
  const children = new Map<string | null, Node[]>();
  for (const node of [...nodes].sort((a, b) => originOf(b.event) - originOf(a.event))) {
    children.set(node.parentId, [...(children.get(node.parentId) ?? []), node]);
  }
  const ordered: Node[] = [];
  const stack = children.get(null) ?? [];
  for (let node = stack.pop(); node !== undefined; node = stack.pop()) {
    ordered.push(node);
    stack.push(...(children.get(node.event.message.id) ?? []));
  }
  return ordered;
}
