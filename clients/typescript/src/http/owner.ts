// Implements the option `owned_by`: metadata that is set on a new conversation, and required of an existing one. With
// this option, every request passes through `Owner`, so no method or adapter can skip the check.
//
// Each request has the version of the check as `since`, so it cannot reach a conversation that has replaced the checked
// one. If the server responds with `erased`, the owner is checked again, and the request is repeated once.

import { Id, isMissing } from "../data/ids.js";
import { encode, isEqual } from "../data/json.js";
import { rejectUnknown } from "../data/options.js";
import type { Conversation, Metadata, Settings, Synced } from "../types.js";
import { sendingThrough, sinceIn, withSince } from "./fence.js";
import { Http, isRefused, path, Refused, wasResent } from "./transport.js";

/** Makes a request fail if the conversation exists, since another user may have just created it. */
const IF_MISSING = { headers: { "if-none-match": "*" } };

/** @internal */
export const OWNER_OPTIONS = ["owned_by", "others", "others_except"];

export interface OwnerOptions {
  /**
   * Metadata that the conversation must contain, such as `{ user: "42" }`. Otherwise the call fails with `not_owner`
   * (403). A call that creates the conversation stores these values in it. If both this option and `others` are
   * omitted, ownership is not checked.
   */
  owned_by?: Metadata;
  /**
   * Selects the chats that the tool `recall_other_chats` may search, by metadata such as `{ user: "42" }`. They must
   * also match `owned_by`, and the current conversation must match both. Only a `Chat`, `turn` and `recallOthersTool`
   * search, and other functions just make that ownership check. By default, the search is off. `null` turns it off
   * explicitly, and requires `owned_by`.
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
  /** A proxy of the given client, which reaches the conversation only if it has the owner's metadata. */
  readonly client: Client;
  private readonly http: Http;
  private readonly path: string;
  /** The response to the request with which a check has created the conversation, if any. */
  creation?: Synced;
  /** The version at which the conversation has passed the check. */
  private checkedAt?: number;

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
    private readonly id: Id,
    private readonly metadata: Metadata,
  ) {
    this.http = client.http;
    this.path = path(id);
    this.client = sendingThrough(client, {
      json: (...request) => this.json(...request),
      open: (...request) => this.open(...request),
    });
  }

  /** Adds the owner's metadata to the settings for a new conversation. */
  addTo(settings: Settings): Settings {
    return { ...settings, metadata: { ...settings.metadata, ...this.metadata } };
  }

  /**
   * Returns a version of the conversation at which it had the owner's metadata, or throws `not_owner`. If the
   * conversation does not exist, creates it with the settings in `create`, or throws `not_found` if `create` is
   * omitted. With `since`, it throws `erased` instead, and creates nothing.
   */
  async check(create?: Settings, since?: number): Promise<number> {
    if (this.checkedAt !== undefined) return this.checkedAt;
    const conversation = await this.http
      .json<Conversation>("GET", withSince(this.path, this.id, since))
      .catch((error) => (create && isRefused(error, "not_found") ? undefined : Promise.reject(error)));
    return conversation === undefined ? this.create({ ...create }) : this.verify(conversation);
  }

  /** Makes the next request check the owner again. */
  forget(): void {
    this.checkedAt = undefined;
  }

  private verify(conversation: Conversation): number {
    if (!isOwnedBy(this.metadata, conversation))
      throw new Refused(403, "not_owner", `"${conversation.id}" has another owner than \`owned_by\``);
    return (this.checkedAt = conversation.version);
  }

  /**
   * Creates the conversation by syncing an empty list, and then checks its owner. No message is sent yet, because
   * another user may create the conversation first. A `PUT` is avoided, because it would recreate a conversation that
   * was just erased.
   */
  private async create(settings: Settings): Promise<number> {
    const body = { format: "openai-chat", messages: [], create: this.addTo(settings) };
    // Ignore `moved_on`, which means that another writer has stored a message since the check.
    const synced = await this.http
      .json<Synced>("POST", `${this.path}/sync`, body)
      .catch((error) => (isRefused(error, "moved_on") ? undefined : Promise.reject(error)));
    if (synced?.created) {
      this.checkedAt = synced.version;
      this.creation = synced;
    }
    return this.check();
  }

  private async open(...[url, ...rest]: Parameters<Http["open"]>): Promise<Response> {
    const send = async () =>
      this.http.open(withSince(url, this.id, await this.check(undefined, sinceIn(url))), ...rest);
    return send().catch((error) => {
      if (!isRefused(error, "erased")) throw error;
      this.forget();
      return send();
    });
  }

  private async json<T>(...request: Parameters<Http["json"]>): Promise<T> {
    const [method, url] = request;
    const deletes = method === "DELETE" && this.isOwn(url);
    try {
      return await this.send(...request);
    } catch (error) {
      if (!isRefused(error, "erased")) throw error;
      this.forget();
      if (method === "GET" || !wasResent(error)) return await this.send(...request);
      // An attempt whose response was lost may have been applied before the erasure. Repeating that write would bring
      // a cleared message back. If the attempt was the erasure itself, only ask for its number.
      if (deletes) return await this.http.json(method, url, undefined, IF_MISSING);
      throw error;
    } finally {
      if (deletes) this.forget();
    }
  }

  private async send<T>(...[method, url, body, options]: Parameters<Http["json"]>): Promise<T> {
    if (this.isOwn(url) && method === "GET" && this.checkedAt === undefined) {
      // Verify the owner from this request's response, because `check` would only send the same `GET`.
      const conversation = await this.http.json<T & Conversation>(method, url, body, options);
      this.verify(conversation);
      return conversation;
    }
    let version: number;
    try {
      version = await this.check(Object(body).create, sinceIn(url));
    } catch (error) {
      if (!(isRefused(error, "not_found") && this.isOwn(url) && method === "PUT")) throw error;
      // Let a `PUT`, as for a fork, create the missing conversation.
      return this.http.json(method, url, body, IF_MISSING);
    }
    return this.http.json(method, withSince(url, this.id, version), body, options);
  }

  /** Whether the URL is that of the conversation itself, and not of a route below it. */
  private isOwn(url: string): boolean {
    return url.split("?")[0] === this.path;
  }
}

/**
 * @internal Returns a client that checks the owner, if `owned_by` or `others` is set. Throws if `options` has a name that
 * is neither an owner's option nor in `known`.
 */
export function owned<Client extends { http: Http }>(
  client: Client,
  id: Id,
  options: OwnerOptions,
  known: readonly string[] = [],
): Client {
  rejectUnknown(options, [...OWNER_OPTIONS, ...known]);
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

export function isOwnedBy(owner: Metadata, { metadata }: Pick<Conversation, "metadata">): boolean {
  return Object.entries(owner).every(([key, value]) => isEqual(value, metadata[key]));
}

export function metadataOf(option: string, given: unknown): Metadata {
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
