// Implements the option `owned_by`: metadata that is set on a new conversation, and required of an existing one. With
// this option, every request passes through `Owner`, so no method or adapter can skip the check.

import { Id, isMissing } from "../data/ids.js";
import { encode, isEqual } from "../data/json.js";
import type { Conversation, Metadata, Settings, Synced } from "../types.js";
import { Http, isRefused, path, Refused } from "./transport.js";

export interface OwnerOptions {
  /**
   * Metadata that the conversation must contain, such as `{ user: "42" }`. Otherwise the call fails with `not_owner`
   * (403). A call that creates the conversation stores these values in it. If both this option and `others` are
   * omitted, ownership is not checked.
   */
  owned_by?: Metadata;
  /**
   * Selects the chats that the tool `recall_other_chats` may search, by metadata such as `{ user: "42" }`. The current
   * conversation must match too, as for `owned_by`. Only a `Chat`, `turn` and `recallOthersTool` search, and other
   * functions just make that ownership check. By default, the search is off. `null` turns it off explicitly, and
   * requires `owned_by`.
   */
  others?: Metadata | null;
  /**
   * Hides chats with any of these metadata values, such as `{ temporary: true }`, from the tool `recall_other_chats`.
   * An array matches any of its items. Requires `others`. Only a `Chat`, `turn` and `recallOthersTool` use it, and
   * other functions ignore it. By default, no chats are hidden.
   */
  others_except?: Metadata;
}

/** @internal Checks the owner of one conversation before its first request. */
export class Owner<Client extends { http: Http }> {
  /**
   * A proxy of the given client, which checks the owner before its first request. Once the check has passed, it is
   * repeated only after this proxy has deleted or erased the conversation.
   */
  readonly client: Client;
  private readonly http: Http;
  private readonly path: string;
  /** The response to the request with which a check has created the conversation, if any. */
  creation?: Synced;
  private isChecked = false;

  /**
   * Creates an `Owner` from `owned_by` and `others`, or returns `undefined` if neither option is present. Throws if an
   * option is present with the value `undefined`.
   */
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

  /** Adds the owner's metadata to the settings for a new conversation. */
  addTo(settings: Settings): Settings {
    return { ...settings, metadata: { ...settings.metadata, ...this.metadata } };
  }

  /**
   * Throws `not_owner` unless the conversation has the owner's metadata, or has already passed this check. If the
   * conversation does not exist, creates it with the settings in `create`, or throws `not_found` if `create` is
   * omitted.
   */
  async check(create?: Settings): Promise<void> {
    if (this.isChecked) return;
    const conversation = await this.http
      .json<Conversation>("GET", this.path)
      .catch((error) => (create && isRefused(error, "not_found") ? undefined : Promise.reject(error)));
    if (conversation === undefined) return this.create({ ...create });
    this.verify(conversation);
  }

  /** Makes the next request check the owner again. */
  forget(): void {
    this.isChecked = false;
  }

  private verify(conversation: Conversation): void {
    if (!Object.entries(this.metadata).every(([key, value]) => isEqual(value, conversation.metadata[key])))
      throw new Refused(403, "not_owner", `"${conversation.id}" has another owner than \`owned_by\``);
    this.isChecked = true;
  }

  /**
   * Creates the conversation by syncing an empty list, and then checks its owner. No message is sent yet, because
   * another user may create the conversation first. A `PUT` is avoided, because it would recreate a conversation that
   * was just erased.
   */
  private async create(settings: Settings): Promise<void> {
    const body = { format: "openai-chat", messages: [], create: this.addTo(settings) };
    // Ignore `moved_on`, which means that another writer has stored a message since the check.
    const synced = await this.http
      .json<Synced>("POST", `${this.path}/sync`, body)
      .catch((error) => (isRefused(error, "moved_on") ? undefined : Promise.reject(error)));
    if (synced?.created) {
      this.isChecked = true;
      this.creation = synced;
    }
    await this.check();
  }

  private async json<T>(...request: Parameters<Http["json"]>): Promise<T> {
    const [method, url, body] = request;
    const isOwn = url.split("?")[0] === this.path;
    if (isOwn && method === "GET" && !this.isChecked) {
      // Verify the owner from this request's response, because `check` would only send the same `GET`.
      const conversation = await this.http.json<T & Conversation>(...request);
      this.verify(conversation);
      return conversation;
    }
    try {
      await this.check(Object(body).create);
    } catch (error) {
      if (!(isRefused(error, "not_found") && isOwn && method === "PUT")) throw error;
      // Let a `PUT`, as for a fork, create the missing conversation. `if-none-match` makes the request fail if another
      // user creates the conversation first.
      return this.http.json(method, url, body, { headers: { "if-none-match": "*" } });
    }
    const response = await this.http.json<T>(...request);
    // Check the owner again after a `DELETE`, because another user may reuse an erased conversation's ID.
    if (isOwn && method === "DELETE") this.forget();
    return response;
  }
}

/** @internal Returns a client that checks `owned_by` before its first request, if `owned_by` or `others` is set. */
export function owned<Client extends { http: Http }>(client: Client, id: Id, options: OwnerOptions): Client {
  return Owner.of(client, id, options)?.client ?? client;
}

/** Returns the options without `owned_by`, `others` and `others_except`. */
export function withoutOwner<Options extends OwnerOptions>(options: Options): Omit<Options, keyof OwnerOptions> {
  const { owned_by, others, others_except, ...rest } = options;
  return rest;
}

/**
 * Validates and returns the metadata in `others` or `others_except`. Rejects nested objects, because the values are
 * sent as query parameters.
 */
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
  // Reject empty values, such as an undefined user ID. All users with an empty value would count as the same owner.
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
