// Wraps the model of one step, so that a request that it rejects as too long is fitted again and sent once more.

import type { LanguageModel } from "ai";

import { retryingOnce } from "../overflow.js";
import { readable, readerOf } from "../streams.js";
import type { Prompt } from "./request.js";

type Model = Extract<LanguageModel, { specificationVersion: "v4" }>;
type ModelCall = Parameters<Model["doStream"]>[0];

export interface Recovery {
  /** Resolves to whether the error was an overflow. */
  report(error: unknown): Promise<boolean>;
  refit(): Promise<Prompt>;
}

/** The SDK offers no other hook between a rejection and the end of its stream. */
export async function withRetry(given: LanguageModel, { report, refit }: Recovery): Promise<Model> {
  // Loaded only if necessary, so that ordinary steps depend on none of the SDK's internals.
  const sdk = () => import("ai/internal");
  const model =
    Object(given).specificationVersion === "v4" ? (given as Model) : (await sdk()).resolveLanguageModel(given);
  const shorter = async (abortSignal?: AbortSignal) => {
    const { system: instructions, messages } = await refit();
    const supportedUrls = await model.supportedUrls;
    const provider = model.provider.split(".")[0];
    return (await sdk()).convertToLanguageModelPrompt({
      prompt: { instructions, messages },
      supportedUrls,
      download: undefined,
      abortSignal,
      provider,
    });
  };
  // The SDK repeats a call after other errors, such as a 429, with the prompt that it knows.
  let prompt: ModelCall["prompt"] | undefined;
  const doStream = async (call: ModelCall) => {
    let result!: Awaited<ReturnType<Model["doStream"]>>;
    const stream = await retryingOnce(async (isRetry) => {
      if (isRetry) prompt = await shorter(call.abortSignal);
      result = await model.doStream({ ...call, prompt: prompt ?? call.prompt });
      return readerOf(result.stream);
    }, report);
    return { ...result, stream: readable(stream, stream.close) };
  };
  const bound = (value: unknown) => (typeof value === "function" ? value.bind(model) : value);
  return new Proxy(model, { get: (_, name) => (name === "doStream" ? doStream : bound(Reflect.get(model, name))) });
}
