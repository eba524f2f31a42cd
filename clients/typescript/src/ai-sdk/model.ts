// Wraps the model of one step, so that a request that it rejects is made shorter or plainer, and sent again.

import type { ModelMessage } from "ai";

import { readable, readerOf } from "../data/streams.js";
import { recovering, Recovery } from "../model-call/recovery.js";
import { repeatedDownload } from "./downloads.js";
import type { Prompt } from "./request.js";
import { Model, ModelCall, modelPrompt, withMethods } from "./sdk.js";

/** The attempts of one step. */
export interface Retries {
  /** Those of the first attempt. */
  messages: ModelMessage[];
  /** Makes the next request as the server has advised. */
  refit(): Promise<Prompt>;
  /** The request within a limit that an earlier step has met, if that is the likely cause. */
  withinLimit(isAdvised: boolean): Promise<Prompt | undefined>;
  /** The requests to try after those of the server. */
  lastResorts(): Iterator<Prompt, void>;
}

/** The SDK offers no other hook between a rejection and the end of its stream. */
export function withRecovery(model: Model, recovery: Recovery, retries: Retries): Model {
  // The SDK repeats a call after other errors, such as a 429, with the prompt that it knows.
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
