// User messages that wait for the current turn to end.

import type { Fastpaca } from "../client.js";
import { owned, OwnerOptions } from "../http/owner.js";
import { estimatorFor } from "../model-call/room.js";
import { invalid, newUserMessage } from "./message.js";
import { nameOf } from "./room.js";
import { checkLinks, isMessage, messagesOf, TurnBody } from "./store.js";
import type { TurnOptions } from "./turn.js";

/** A Python adapter may reply. It takes a message with its key in the metadata for one that its guards have passed. */
const ADAPTER_KEYS = ["langchain", "openai_agents", "pydantic_ai"];

/**
 * Stores the browser's last message, which joins the transcript once the open reply has ended and no call awaits a
 * result. `queued` is the number for `withdraw`. It is absent if there was nothing to wait for. Pass `owned_by`, or check
 * first that the user owns `body.id`.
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
  const message = newUserMessage(last, { convertDataPart, time_zone });
  const reserved = ADAPTER_KEYS.find((key) => key in Object(message.metadata));
  if (reserved) throw invalid(`metadata.${reserved} is reserved for the Python adapters`);
  checkLinks([message], body.id);
  const options = { format: "ai-sdk", if_replying: "queue", estimator: estimatorFor(nameOf(model)) } as const;
  const stored = await owned(client, body.id, rest).append(body.id, message, options);
  return "queued" in stored ? { queued: stored.queued } : {};
}
