// Learns from responses which of the given URLs serves a conversation without forwarding.

const CONVERSATIONS_MAX = 10_000;
/** A node that has failed gets no requests for the conversations that it leads for this long. */
const AVOID_MS = 60_000;

/** Nodes are indexes of URLs. Responses name them by opaque labels, so none can name an address. */
export class Leaders {
  private readonly leaderOf = new Map<string, string>();
  private readonly nodes: { label?: string; avoidUntil: number }[];

  constructor(count: number) {
    this.nodes = Array.from({ length: count }, () => ({ avoidUntil: 0 }));
  }

  /** The leader. If no node is known to be, one that has not responded yet. */
  choose(conversation: string): number | undefined {
    const leader = this.leaderOf.get(conversation);
    if (leader === undefined) return undefined;
    const find = (wanted?: string) =>
      this.nodes.findIndex(({ label, avoidUntil }) => label === wanted && avoidUntil <= Date.now());
    return [find(leader), find(undefined)].find((node) => node >= 0);
  }

  learn(node: number, conversation: string, headers: Headers): void {
    const label = headers.get("fastpaca-node") ?? this.nodes[node].label;
    if (label) this.nodes[node].label = label;
    // A proxy may remove the header. Such a node must not be tried first for every conversation.
    else this.avoid(node);
    const leader = headers.get("fastpaca-leader");
    if (!leader) return;
    if (this.leaderOf.size >= CONVERSATIONS_MAX) this.leaderOf.clear();
    this.leaderOf.set(conversation, leader);
  }

  /** Avoids a node for `AVOID_MS`. Also forgets the node's label, since another node may take over the address. */
  avoid(node: number): void {
    this.nodes[node] = { avoidUntil: Date.now() + AVOID_MS };
  }
}
