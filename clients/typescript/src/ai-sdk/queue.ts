// Queues user messages until the current turn has ended.

import type { Fastpaca } from "../client.js";
import { knownZone } from "../data/times.js";
import { fenced } from "../http/fence.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { estimatorFor } from "../model-call/room.js";
import type { AppendOptions } from "../types.js";
import { invalid, newUserMessage } from "./message.js";
import { nameOf } from "./room.js";
import { checkLinks, isMessage, messagesOf, TurnBody } from "./store.js";
import { TURN_OPTIONS, TurnOptions } from "./turn.js";

/**
 * The metadata keys that are reserved for the Python adapters, and that a browser may not set. An adapter would assume
 * that a message with its key had already passed the application's guards.
 */
const ADAPTER_KEYS = ["langchain", "openai_agents", "pydantic_ai"];

/**
 * Queues the last message of the body. It joins the transcript once the open reply has ended and no tool call awaits a
 * result. Pass `owned_by`, or check first that the user owns `body.id`. With `due`, a worker (`work`) also replies to a
 * message that had nothing to wait for.
 *
 * @returns `queued`, the number for `withdraw`. It is absent if the message joined the transcript immediately.
 * @throws `Refused` with status 400 for an invalid body, 403 for another user's chat, or 404 if the chat does not
 * exist.
 */
export async function enqueue(
  client: Fastpaca,
  body: TurnBody,
  {
    convertDataPart,
    model,
    time_zone,
    since,
    due,
    ...rest
  }: Pick<TurnOptions, "convertDataPart" | "model" | "time_zone" | "since"> &
    Pick<AppendOptions, "due"> &
    OwnerOptions = {},
): Promise<{ queued?: number }> {
  if (typeof body?.id !== "string") throw invalid("the body has no chat id");
  const last = messagesOf(body).at(-1);
  if (!isMessage(last) || last.role !== "user") throw invalid("only a user message with an id and parts can wait");
  const message = newUserMessage(last, { convertDataPart, time_zone: knownZone(time_zone, client.http) });
  const reserved = ADAPTER_KEYS.find((key) => key in Object(message.metadata));
  if (reserved) throw invalid(`metadata.${reserved} is reserved for the Python adapters`);
  checkLinks([message], body.id);
  const estimator = estimatorFor(nameOf(model));
  // A route may pass the same options to `turn` and to this function.
  client = fenced(owned(client, body.id, rest, TURN_OPTIONS), body.id, since || undefined);
  // Bind the append to the chat as it is now, so that a retry cannot store the message again after a clear.
  const { version } = await client.get(body.id);
  const append = { format: "ai-sdk", if_replying: "queue", estimator, due } as const;
  const stored = await fenced(client, body.id, version).append(body.id, message, append);
  return "queued" in stored ? { queued: stored.queued } : {};
}
