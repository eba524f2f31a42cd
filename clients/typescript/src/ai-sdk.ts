// The routes behind `useChat` of the Vercel AI SDK. The SDK is never imported: its streams and messages are JSON.

export { history, resume } from "./ai-sdk/page.js";
export { turn } from "./ai-sdk/turn.js";

export type { History } from "./ai-sdk/page.js";
export type { TurnBody } from "./ai-sdk/store.js";
export type { Turn, TurnOptions } from "./ai-sdk/turn.js";
