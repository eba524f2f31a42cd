// Wraps the model of one step, so that a request that it rejects is made shorter or plainer, and sent again.

import { recovering, Recovery } from "../recovery.js";
import { readable, readerOf } from "../streams.js";
import type { Prompt } from "./request.js";
import { Model, ModelCall, modelPrompt } from "./sdk.js";

/** The SDK offers no other hook between a rejection and the end of its stream. `refit` makes the next request. */
export function withRecovery(model: Model, recovery: Recovery, refit: () => Promise<Prompt>): Model {
  // The SDK repeats a call after other errors, such as a 429, with the prompt that it knows.
  let prompt: ModelCall["prompt"] | undefined;
  const doStream = async (call: ModelCall) => {
    let result!: Awaited<ReturnType<Model["doStream"]>>;
    const stream = await recovering(async (isRetry) => {
      if (isRetry) prompt = await modelPrompt(model, await refit(), call.abortSignal);
      result = await model.doStream({ ...call, prompt: prompt ?? call.prompt });
      return readerOf(result.stream);
    }, recovery);
    return { ...result, stream: readable(stream, stream.close) };
  };
  const bound = (value: unknown) => (typeof value === "function" ? value.bind(model) : value);
  return new Proxy(model, { get: (_, name) => (name === "doStream" ? doStream : bound(Reflect.get(model, name))) });
}
