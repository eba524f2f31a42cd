// Every version of a chat's messages as one tree, for a page that steps through them by itself.

import type { Fastpaca } from "../client.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { isRefused, path } from "../http/transport.js";
import type { FormattedEvent, ShowOptions } from "../types.js";
import type { UIMessage } from "./message.js";
import { asShown, isShown, readEvents, stateOf } from "./page.js";

/** The shape of assistant-ui's `messageRepository`. */
export interface Branches<Message> {
  /** Parents come before their children, and older versions before newer ones. A message is new when it is continued. */
  messages: { parentId: string | null; message: Message }[];
  /** The last message of the branch to show. */
  headId: string | null;
  /** For `resume`. */
  version: number;
  /** Changes with each restore, after which the same `version` may stand for other messages. */
  history?: string;
}

type Event = FormattedEvent<UIMessage>;

interface Node {
  parentId: string | null;
  event: Event;
}

/**
 * Takes one request for each branch. A tree has each ID once, so it lacks messages without an ID, and the old text of a
 * message that was edited under the same ID.
 */
export async function branches<Message = any>(
  client: Fastpaca,
  id: string,
  { media, ...rest }: Pick<ShowOptions, "media"> & OwnerOptions = {},
): Promise<Branches<Message>> {
  client = owned(client, id, rest);
  const nodes = new Map<string, Node>();
  /** The parent of each version that was found, by its seq. A `Map` also iterates over entries that are added meanwhile. */
  const unread = new Map<number, string | null>();
  const seqs = new Set<number>();
  const isKnown = (event?: Event) => {
    const node = event && nodes.get(event.message.id);
    return node !== undefined && originOf(node.event) === originOf(event!);
  };

  /** Adds the transcript, or the branch from an event on. Returns the ID of its last message. */
  const add = async (parentId: string | null, branch?: number): Promise<string | null> => {
    const read = await readEvents(client, id, branch ?? 1, { media, branch, versions: true });
    // A switch may have given the parent a later seq than that of the branch.
    const events = read.events.slice(read.events.findIndex(({ message }) => message.id === parentId) + 1);
    for (const [at, event] of events.entries()) {
      const isRepeated = nodes.has(event.message.id);
      if (isRepeated && branch === undefined) continue;
      // An edit in place has kept the messages after the old text, but their other versions are still on this branch.
      if (isRepeated && !isKnown(event) && !isKnown(events[at + 1])) return parentId;
      seqs.add(event.seq);
      for (const seq of event.versions ?? []) if (!seqs.has(seq)) unread.set(seq, parentId);
      if (!isShown(event) || !event.message.id) continue;
      if (!isRepeated) nodes.set(event.message.id, { parentId, event });
      parentId = event.message.id;
    }
    // A regenerate has rewound these replies. If it has failed, the newest is better than none.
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

/** Depth first, and older versions before newer ones. */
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
