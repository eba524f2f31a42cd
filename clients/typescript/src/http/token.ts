// Signs browser tokens: JSON Web Tokens with HS256.

import { conversationId, Id } from "../data/ids.js";
import { base64 } from "../data/json.js";

export interface TokenOptions {
  /** `text` by default. */
  see?: "text" | "messages" | "all" | undefined;
  /** The keys of the conversation's metadata that the browser may read. With `text`, also the patched keys of messages. */
  metadata?: string[] | undefined;
  /** Whether the browser may stop replies. */
  stop?: boolean | undefined;
  /** The token's lifetime: 600 by default, at most 3,600. */
  seconds?: number | undefined;
  /** How long a stream may stay open, if that is longer than `seconds`. */
  follow_seconds?: number | undefined;
  /** Makes a share token, which can only read and search the events of the transcript at this version. */
  at_version?: number | undefined;
  /** That of `at_version`. Without it, a restore or an import can make the token show other messages. */
  fingerprint?: string | undefined;
}

export type Scope = { conversation: Id } | { prefix: string };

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

/** The claims of a share token that were passed without a value. */
export function emptyClaims(options: TokenOptions): string[] {
  return (["at_version", "fingerprint"] as const).filter((name) => name in options && (options[name] ?? "") === "");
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
