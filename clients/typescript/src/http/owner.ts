// The option `owned_by`: metadata that a new conversation gets, and that an existing one must have. With it, every
// request passes through `Owner`, so no method or adapter can skip the check.

import { Id, isMissing } from "../data/ids.js";
import { encode, isEqual } from "../data/json.js";
import type { Conversation, Metadata, Settings } from "../types.js";
import { Http, isRefused, path, Refused } from "./transport.js";

export interface OwnerOptions {
  /**
   * Metadata that names the owner, such as `{ user: "42" }`. A new conversation is created with it. If an existing
   * conversation has other values, every call throws `not_owner`. Not checked by default.
   */
  owned_by?: Metadata;
  /**
   * Lets the model search the other chats that have this metadata, such as `{ user: "42" }`. The same values are also
   * checked like `owned_by`. `null` turns this recall off, and then requires `owned_by`. Off by default.
   */
  others?: Metadata | null;
  /**
   * Excludes the chats with this metadata from `others`, such as `{ temporary: true }`. A list excludes each of its
   * values. By default, none are excluded.
   */
  others_except?: Metadata;
}

/** @internal Checks the owner of one conversation before its first request. */
export class Owner<Client extends { http: Http }> {
  /** The given client, but with the check. */
  readonly client: Client;
  private readonly http: Http;
  private readonly path: string;
  private isChecked = false;

  /** `undefined` without the option. An option that is present but `undefined` is an error. */
  static of<Client extends { http: Http }>(client: Client, id: Id, options: OwnerOptions): Owner<Client> | undefined {
    if (!("owned_by" in options || "others" in options)) return undefined;
    const owner = "owned_by" in options ? metadataOf("owned_by", options.owned_by) : {};
    if (options.others === null && !("owned_by" in options))
      throw new TypeError(
        "`others: null` needs an `owned_by` beside it that names the user, since it lifts the check that `others` implies",
      );
    const scope = "others" in options && options.others !== null ? scopeOf("others", options.others) : {};
    const conflict = Object.keys(scope).find((key) => Object.hasOwn(owner, key) && !isEqual(owner[key], scope[key]));
    if (conflict !== undefined)
      throw new TypeError(`\`others\` and \`owned_by\` have different values for "${conflict}"`);
    return new Owner(client, id, { ...owner, ...scope });
  }

  private constructor(
    client: Client,
    id: Id,
    private readonly metadata: Metadata,
  ) {
    this.http = client.http;
    this.path = path(id);
    const json: Http["json"] = (...request) => this.json(...request);
    const open: Http["open"] = (...request) => this.check().then(() => this.http.open(...request));
    this.client = replacing(client, { http: replacing(this.http, { json, open }) });
  }

  /** The settings of a new conversation. */
  addTo(settings: Settings): Settings {
    return { ...settings, metadata: { ...settings.metadata, ...this.metadata } };
  }

  /** Throws `not_owner`. A missing conversation is created with the settings `create`, or throws `not_found`. */
  async check(create?: Settings): Promise<void> {
    if (this.isChecked) return;
    const conversation = await this.http
      .json<Conversation>("GET", this.path)
      .catch((error) => (create && isRefused(error, "not_found") ? undefined : Promise.reject(error)));
    if (conversation === undefined) return this.create({ ...create });
    this.verify(conversation);
  }

  private verify(conversation: Conversation): void {
    if (!Object.entries(this.metadata).every(([key, value]) => isEqual(value, conversation.metadata[key])))
      throw new Refused(403, "not_owner", `"${conversation.id}" has another owner than \`owned_by\``);
    this.isChecked = true;
  }

  /** Creates it empty, as another user may be first. A `PUT` would also bring back one that was just erased. */
  private async create(settings: Settings): Promise<void> {
    const body = { format: "openai-chat", messages: [], create: this.addTo(settings) };
    // The empty list is outdated if another writer has stored a message since the check.
    const synced = await this.http
      .json<{ created?: true }>("POST", `${this.path}/sync`, body)
      .catch((error) => (isRefused(error, "moved_on") ? undefined : Promise.reject(error)));
    if (synced?.created) this.isChecked = true;
    await this.check();
  }

  private async json<T>(...request: Parameters<Http["json"]>): Promise<T> {
    const [method, url, body] = request;
    const isOwn = url.split("?")[0] === this.path;
    if (isOwn && method === "GET" && !this.isChecked) {
      // This is the request that the check would send.
      const conversation = await this.http.json<T & Conversation>(...request);
      this.verify(conversation);
      return conversation;
    }
    try {
      await this.check(Object(body).create);
    } catch (error) {
      if (!(isRefused(error, "not_found") && isOwn && method === "PUT")) throw error;
      // The PUT of a fork creates the conversation, and must fail if another user is first.
      return this.http.json(method, url, body, { headers: { "if-none-match": "*" } });
    }
    const response = await this.http.json<T>(...request);
    // Somebody else may use the ID next.
    if (isOwn && method === "DELETE") this.isChecked = false;
    return response;
  }
}

/** @internal Returns a client that checks `owned_by` before its first request, if that option is set. */
export function owned<Client extends { http: Http }>(client: Client, id: Id, options: OwnerOptions): Client {
  return Owner.of(client, id, options)?.client ?? client;
}

/** The other options. */
export function withoutOwner<Options extends OwnerOptions>(options: Options): Omit<Options, keyof OwnerOptions> {
  const { owned_by, others, others_except, ...rest } = options;
  return rest;
}

/** The values of `others` or `others_except`. A query cannot have an object. */
export function scopeOf(option: string, given: unknown): Metadata {
  const scope = metadataOf(option, given);
  if (
    Object.values(scope)
      .flat()
      .some((value) => typeof value === "object")
  )
    throw new TypeError(`\`${option}\` takes only texts, numbers, booleans and lists of these`);
  return scope;
}

function metadataOf(option: string, given: unknown): Metadata {
  // An empty value would match the conversations of everybody who lacks one.
  if (typeof given !== "object" || Array.isArray(given) || isEmpty(given))
    throw new TypeError(`\`${option}\` needs metadata without missing or empty values, such as { user: "42" }`);
  return JSON.parse(encode(given));
}

function isEmpty(value: unknown): boolean {
  const isCollection = Array.isArray(value) || (typeof value === "object" && value !== null && isMissing(value));
  if (!isCollection) return value === "" || (isMissing(value) && typeof value !== "boolean");
  return Object.values(value).length === 0 || Object.values(value).some(isEmpty);
}

/** Returns a proxy of `target` in which `members` are overridden. The proxy shares all state with `target`. */
function replacing<T extends Members, Members extends object>(target: T, members: Members): T {
  return new Proxy(target, { get: (_, name) => members[name as keyof Members] ?? target[name as keyof T] });
}
