// Queues user messages until the current turn has ended.

import type { Fastpaca } from "../client.js";
import { knownZone } from "../data/times.js";
import { Generation } from "../http/generation.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { path, randomId } from "../http/transport.js";
import { estimatorFor } from "../model-call/room.js";
import type { Appended, Queued } from "../types.js";
import { invalid, newUserMessage } from "./message.js";
import { nameOf } from "./room.js";
import { checkLinks, isMessage, messagesOf, TurnBody } from "./store.js";
import type { TurnOptions } from "./turn.js";

/**
 * The metadata keys that are reserved for the Python adapters, and that a browser may not set. An adapter would assume
 * that a message with its key had already passed the application's guards.
 */
const ADAPTER_KEYS = ["langchain", "openai_agents", "pydantic_ai"];
/** After this many conflicts, the chat counts as too busy for a conditional write. */
const CONFLICTS_MAX = 3;

/**
 * Queues the last message of the body. It joins the transcript once the open reply has ended and no tool call awaits a
 * result. Pass `owned_by`, or check first that the user owns `body.id`.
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
    ...rest
  }: Pick<TurnOptions, "convertDataPart" | "model" | "time_zone"> & OwnerOptions = {},
): Promise<{ queued?: number }> {
  if (typeof body?.id !== "string") throw invalid("the body has no chat id");
  const last = messagesOf(body).at(-1);
  if (!isMessage(last) || last.role !== "user") throw invalid("only a user message with an id and parts can wait");
  const message = newUserMessage(last, { convertDataPart, time_zone: knownZone(time_zone, client.http) });
  const reserved = ADAPTER_KEYS.find((key) => key in Object(message.metadata));
  if (reserved) throw invalid(`metadata.${reserved} is reserved for the Python adapters`);
  checkLinks([message], body.id);
  const estimator = estimatorFor(nameOf(model));
  const stored = await store(owned(client, body.id, rest), body.id, { event: message, estimator });
  return "queued" in stored ? { queued: stored.queued } : {};
}

/**
 * Appends a message so that it cannot be stored both before and after a clear. Each attempt is conditional, because one
 * that has timed out may still arrive. A busy chat would reject those forever, so it gets a single plain attempt.
 */
async function store(client: Fastpaca, id: string, fields: object): Promise<Appended | Queued> {
  const { http } = client;
  const url = path(id, "/events");
  const append = { ...fields, format: "ai-sdk", if_replying: "queue", idempotency_key: randomId() };
  const generation = new Generation(http, id, (await client.get(id)).version);
  let conflicts = 0;
  return generation.write<Appended | Queued>((if_version) =>
    conflicts++ < CONFLICTS_MAX
      ? http.json("POST", url, { ...append, if_version })
      : http.json("POST", url, append, { atMostOnce: true }),
  );
}
