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
   * Returns the node that leads a conversation. If no node has identified itself as that leader yet, returns a node
   * that is still unidentified, since it may be the leader. Skips nodes that failed recently. Returns `undefined` if no
   * response has named the leader, or there is no candidate.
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
    // Temporarily skip a node that has not identified itself in `fastpaca-node`, as when a proxy removes the header.
    // Otherwise `choose` would keep trying this node as a possible leader of every conversation.
    else this.avoid(node);
    const leader = headers.get("fastpaca-leader");
    if (!leader) return;
    if (this.leaderOf.size >= CONVERSATIONS_MAX) this.leaderOf.clear();
    this.leaderOf.set(conversation, leader);
  }

  /**
   * Makes `choose` skip a node for `AVOID_MS`. Also forgets the label with which the node identified itself, since
   * another node may take over the address.
   */
  avoid(node: number): void {
    this.nodes[node] = { avoidUntil: Date.now() + AVOID_MS };
  }
}
