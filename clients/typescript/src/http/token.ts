// Signs browser tokens: JSON Web Tokens with HS256.

import { conversationId, Id } from "../data/ids.js";
import { base64 } from "../data/json.js";

export interface TokenOptions {
  /**
   * What the browser sees. `text` (the default) shows the text and files of the user and the assistant. `messages` adds
   * tool calls, results, reasoning and the messages' metadata, but not the model, usage or error message in
   * `metadata.reply`. `all` shows everything, including system messages.
   */
  see?: "text" | "messages" | "all" | undefined;
  /**
   * The keys of the conversation's metadata that the browser may read and filter by. With `see: "text"`, the browser
   * may also read these keys on messages, if `patchEvent` has set them. By default, no keys are visible. With
   * `see: "all"`, every key is visible regardless.
   */
  metadata?: string[] | undefined;
  /** Whether the browser may stop replies. The default is `false`. */
  stop?: boolean | undefined;
  /** The token's lifetime in seconds, at most 3,600. The default is 600. */
  seconds?: number | undefined;
  /**
   * How long streams that are opened with this token may stay open, in seconds from signing, at most 3,600. By default,
   * the streams end when the token expires.
   */
  follow_seconds?: number | undefined;
  /**
   * Makes a share token, which can only read and search one conversation's transcript as it was at this version. Cannot
   * be combined with `prefix`. An empty value throws a `TypeError`. By default, a token sees later changes too.
   */
  at_version?: number | undefined;
  /**
   * For a share token: the digest that `Chat.fingerprint` returned with `at_version`. The server uses the digest to
   * verify that the version still refers to the shared messages. By default, nothing is verified, so the token may show
   * different messages after a restore or an import.
   */
  fingerprint?: string | undefined;
}

export type Scope =
  | {
      /** The ID of the one conversation that the token may read. Either `conversation` or `prefix` is required. */
      conversation: Id;
    }
  | {
      /**
       * Lets the token read and list all conversations whose IDs begin with this prefix, which must end in `/`. Either
       * `conversation` or `prefix` is required.
       */
      prefix: string;
    };

export const TOKEN_OPTIONS = [
  "conversation",
  "prefix",
  "see",
  "metadata",
  "stop",
  "seconds",
  "follow_seconds",
  "at_version",
  "fingerprint",
];

const utf8 = (text: string) => new TextEncoder().encode(text);
const base64url = (bytes: Uint8Array) => base64(bytes).replace(/=/g, "").replace(/\+/g, "-").replace(/\//g, "_");

/** Whether an option was passed, but as `undefined`, `null` or "". */
export function isEmptyClaim(options: TokenOptions, name: keyof TokenOptions): boolean {
  return name in options && (options[name] ?? "") === "";
}

export async function sign(
  keyName: string,
  secret: string,
  sub: string,
  options: TokenOptions & Scope,
): Promise<string> {
  const { seconds = 600, follow_seconds, ...claims } = options;
  const { conversation: id, prefix } = claims as { conversation?: Id; prefix?: string };
  const conversation = id == null && prefix != null ? undefined : conversationId(id);
  const after = (seconds: number) => Math.floor(Date.now() / 1000 + seconds);
  const header = { alg: "HS256", typ: "JWT", kid: keyName };
  const aud = claims.at_version === undefined ? "fastpaca" : "fastpaca-share";
  const payload = {
    ...claims,
    conversation,
    aud,
    sub,
    exp: after(seconds),
    follow_until: follow_seconds && after(follow_seconds),
  };
  const signed = [header, payload].map((part) => base64url(utf8(JSON.stringify(part)))).join(".");
  const key = await crypto.subtle.importKey("raw", utf8(secret), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  return `${signed}.${base64url(new Uint8Array(await crypto.subtle.sign("HMAC", key, utf8(signed))))}`;
}
