// Wraps the model for one call. If the provider rejects the request, the wrapper sends a shorter or simpler request.

import type { ModelMessage } from "ai";

import { readable, readerOf } from "../data/streams.js";
import { recovering, Recovery } from "../model-call/recovery.js";
import { repeatedDownload } from "./downloads.js";
import type { Prompt } from "./request.js";
import { Model, ModelCall, modelPrompt, withMethods } from "./sdk.js";

/** Supplies the requests with which one model call is retried. */
export interface Retries {
  /** The messages of the first attempt. */
  messages: ModelMessage[];
  /** Builds the request for a retry, with the shorter or simpler window that the server advised after the rejection. */
  refit(): Promise<Prompt>;
  /**
   * Builds a shorter request if the rejected request exceeds a size limit that was inferred from an earlier rejection
   * in the same `streamText` call. Otherwise, resolves to `undefined`.
   */
  withinLimit(isAdvised: boolean): Promise<Prompt | undefined>;
  /** Yields increasingly simplified requests, which are tried once the server suggests no further retry. */
  lastResorts(): Iterator<Prompt, void>;
}

/**
 * Wraps a model so that a streaming call is retried with a shorter or simpler request if the provider rejects it. The
 * SDK has no callback that could retry before the stream fails.
 */
export function withRecovery(model: Model, recovery: Recovery, retries: Retries): Model {
  // Remember the shortened or simplified prompt, because the SDK's own retries, as after a 429, pass in the original
  // prompt again.
  let prompt: ModelCall["prompt"] | undefined;
  const lastResorts = retries.lastResorts();
  let lastResort: Prompt | undefined;
  let shorter: Prompt | undefined;
  const shouldRetry = async (error: unknown) => {
    const isAdvised = await recovery.shouldRetry(error);
    shorter = recovery.mayBeTooLarge && !lastResort ? await retries.withinLimit(isAdvised) : undefined;
    if (shorter || (isAdvised && !lastResort)) return true;
    if (!recovery.mayFallBack) return false;
    const next = lastResorts.next();
    if (!next.done) lastResort = next.value;
    return !next.done;
  };
  const doStream = async (call: ModelCall) => {
    let result!: Awaited<ReturnType<Model["doStream"]>>;
    const open = async (isRetry: boolean) => {
      if (isRetry) {
        const download = repeatedDownload(retries.messages, call.prompt);
        prompt = await modelPrompt(model, shorter ?? lastResort ?? (await retries.refit()), download);
      }
      result = await model.doStream({ ...call, prompt: prompt ?? call.prompt });
      return readerOf(result.stream);
    };
    const stream = await recovering(open, recovery, shouldRetry);
    return { ...result, stream: readable(stream, stream.close) };
  };
  return withMethods(model, { doStream });
}
