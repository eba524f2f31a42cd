export { Chat } from "./chat.js";
export { Fastpaca } from "./client.js";
export { highlight } from "./highlight.js";
export { Refused } from "./http/transport.js";
export { Reply } from "./reply.js";

export type { ChatOptions, CompleteOptions, StopOptions } from "./chat.js";
export type { Credential } from "./http/transport.js";
export type { Id } from "./data/ids.js";
export type { ExcerptSource, RecallOthersOptions } from "./recall/other-chats.js";
export type { OwnerOptions } from "./http/owner.js";
export type { RecallOptions } from "./recall/this-chat.js";
export type { ReplyOptions, Source } from "./reply.js";
export type { Sent, SentOptions, SentRange } from "./sent.js";
export type { Summarise } from "./summaries.js";
export type { Base, ChatSynced, ChatSyncOptions } from "./sync.js";
export type { TokenOptions } from "./http/token.js";
export type { OpenReply, Transcript, WatchOptions } from "./transcript.js";
export * from "./types.js";
