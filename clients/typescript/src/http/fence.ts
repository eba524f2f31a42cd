// Keeps late work out of a conversation that was cleared meanwhile.
//
// An erased ID can be created again, and its versions then continue above the old ones. So a version names the
// conversation that had it. The server rejects a request with `409 erased` if its `since` names an earlier conversation.

import type { Id } from "../data/ids.js";
import { Http, path } from "./transport.js";

/** Binds some work, such as a turn, to one conversation, however often that changes. */
export class Fence<Client extends { http: Http }> {
  /** A proxy of the given client, which sends `since` with every request about the conversation. */
  readonly client: Client;

  /** @param since A version of the conversation. Without one, requests are not fenced until `bind`. */
  constructor(
    client: Client,
    id: Id,
    private since?: number,
  ) {
    const { http } = client;
    const fence = (url: string) => withSince(url, id, this.since);
    this.client = sendingThrough(client, {
      json: (method, url, ...rest) => http.json(method, fence(url), ...rest),
      open: (url, ...rest) => http.open(fence(url), ...rest),
    });
  }

  /** Records a version that the work has read or written. The oldest one wins, so the work never changes its conversation. */
  bind(version: number | undefined): void {
    if (version != null) this.since = Math.min(this.since ?? version, version);
  }
}

/** Returns a client whose requests about a conversation throw `erased` if it was cleared since it had this version. */
export function fenced<Client extends { http: Http }>(client: Client, id: Id, since: number | undefined): Client {
  return since === undefined ? client : new Fence(client, id, since).client;
}

export function sinceIn(url: string): number | undefined {
  const since = new URLSearchParams(url.split("?")[1]).get("since");
  return since === null ? undefined : Number(since);
}

/**
 * Adds `since` to a URL of this conversation, unless the URL has an older one. Returns other URLs unchanged. A page's JSON
 * has `null` for a missing version, which must not count as 0.
 */
export function withSince(url: string, id: Id, since: number | undefined): string {
  const [route, query] = url.split("?");
  if (since == null || !`${route}/`.startsWith(path(id, "/"))) return url;
  const parameters = new URLSearchParams(query);
  parameters.set("since", String(Math.min(since, sinceIn(url) ?? since)));
  return `${route}?${parameters}`;
}

/** Returns a proxy of `client` that sends its requests with these functions, and shares all state with `client`. */
export function sendingThrough<Client extends { http: Http }>(
  client: Client,
  send: Pick<Http, "json" | "open">,
): Client {
  return replacing(client, { http: replacing(client.http, send) });
}

function replacing<T extends Members, Members extends object>(target: T, members: Members): T {
  return new Proxy(target, { get: (_, name) => members[name as keyof Members] ?? target[name as keyof T] });
}
