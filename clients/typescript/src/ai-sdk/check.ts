// Verifies before each model call that the request contains what this turn has stored, unless the server reports that
// it left that content out on purpose.

import type { ModelMessage, StepResult, ToolSet } from "ai";

import { encode } from "../data/json.js";
import type { NextRequest } from "../types.js";
import { callsOf, UIMessage } from "./message.js";
import { partsOf } from "./parts.js";
import { contentOf } from "./room.js";

/** The message that a reply responds to or continues, and the chat's version at which it is the last message. */
export interface Newest {
  version: number;
  seq: number;
  message: UIMessage;
}

/**
 * Throws if the window omits the newest message, unless the server reports that it left out or changed that message on
 * purpose.
 *
 * @param explained Reads the same window with the server's explanations. Called only if content is missing.
 */
export async function checkWindow(
  window: NextRequest,
  { version, seq, message }: Newest,
  explained: () => Promise<NextRequest>,
): Promise<void> {
  const { messages } = window.request;
  // Return if the window contains the newest message. Also return if the chat has changed since that message was
  // stored, because the message may have been rewound or redacted.
  if (
    window.version !== version ||
    (message.role === "user" ? hasTexts(messages, message) : hasResults(messages, message))
  )
    return;
  const { cut_seq, left_out = [], notes = [] } = await explained();
  if (
    cut_seq > seq ||
    left_out.some(({ from_seq, to_seq }) => from_seq <= seq && seq <= to_seq) ||
    notes.some((note) => note.seq === seq)
  )
    return;
  throw lost(message.role === "user" ? "the newest user message" : "the results of the continued message");
}

/** Throws if `messages` omit a tool result of the finished `steps`. */
export function checkSteps(messages: ModelMessage[], steps: Pick<StepResult<ToolSet>, "content">[]): void {
  const sent = new Set(resultIds(messages));
  const missing = steps
    .flatMap(({ content }) => content)
    .filter((part) => part.type === "tool-result")
    .find(({ toolCallId }) => !sent.has(toolCallId));
  if (missing) throw lost(`the result of the call ${missing.toolCallId}`);
}

/**
 * Whether the request's last group of user messages contains every text part of this message. The whole group is
 * searched, because it may include system messages that were converted to user messages.
 */
function hasTexts(messages: ModelMessage[], { parts }: UIMessage): boolean {
  const roles = messages.map(({ role }) => role);
  const end = roles.lastIndexOf("user") + 1;
  if (end === 0) return false;
  const sent = contentOf(messages.slice(roles.lastIndexOf("assistant", end - 1) + 1, end)).text;
  return parts.every(({ type, text }) => type !== "text" || sent.includes(JSON.parse(encode(text)).trim()));
}

/**
 * Whether the request contains all of the message's tool outputs and tool errors. Call IDs are compared by prefix,
 * because the server appends a suffix to a reused ID.
 */
function hasResults(messages: ModelMessage[], { parts }: UIMessage): boolean {
  const sent = resultIds(messages);
  const finished = callsOf(parts).filter(({ state }) => state === "output-available" || state === "output-error");
  return finished.every(({ toolCallId }) => sent.some((id) => id.startsWith(toolCallId as string)));
}

function resultIds(messages: ModelMessage[]): string[] {
  return messages.flatMap(partsOf).flatMap((part) => (part.type === "tool-result" ? [part.toolCallId] : []));
}

function lost(what: string): Error {
  return new Error(`the model would not get ${what}, although nothing says that it was cut`);
}
