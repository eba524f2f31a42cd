// The server side of the Vercel AI SDK's `useChat`. The SDK's streams and messages are plain JSON, so an ordinary turn
// does not import the SDK.

export { branches } from "./ai-sdk/branches.js";
export { history, resume } from "./ai-sdk/page.js";
export { enqueue } from "./ai-sdk/queue.js";
export { resumable } from "./ai-sdk/resumable.js";
export { serveChat } from "./ai-sdk/serve.js";
export { recallOthersTool, recallTool } from "./ai-sdk/tools.js";
export { turn } from "./ai-sdk/turn.js";

export type { Branches } from "./ai-sdk/branches.js";
export type { History, HistoryOptions } from "./ai-sdk/page.js";
export type { ResumableOptions, Streams, StreamStatus } from "./ai-sdk/resumable.js";
export type { ServeOptions } from "./ai-sdk/serve.js";
export type { TurnBody } from "./ai-sdk/store.js";
export type { FittedTurn, Turn, TurnOptions } from "./ai-sdk/turn.js";
