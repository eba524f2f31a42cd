// Learns from response headers which node leads each conversation, so that requests go directly to that node.

const CONVERSATIONS_MAX = 10_000;
/** How long `choose` skips a node after a failure, even for the conversations that the node leads. */
const AVOID_MS = 60_000;

/**
 * Maps conversations to their leader nodes. A node is an index into the client's list of URLs. Responses identify nodes
 * only by opaque labels, so a response cannot direct the client to an address outside that list.
 */
export class Leaders {
  private readonly leaderOf = new Map<string, string>();
  private readonly nodes: { label?: string; avoidUntil: number }[];

  constructor(count: number) {
    this.nodes = Array.from({ length: count }, () => ({ avoidUntil: 0 }));
  }

  /**
   * Returns the node that leads a conversation. If no node has the leader's label yet, returns a node whose label is
   * still unknown, since that node may be the leader. Returns `undefined` if there is no candidate.
   */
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
    // Avoid a node that sends no label, as when a proxy removes the header. Otherwise `choose` would keep trying this
    // node as a possible leader of every conversation.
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
