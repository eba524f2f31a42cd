// An application whose model has Claude's rules: its reasoning is bound to all that precedes it, and a request may have
// four cache breakpoints.

import { createHash } from "node:crypto";

import { App, says } from "./sdk-app.js";
import * as ai from "./sdk-version.js";

export const lines = (name, count) => Array.from({ length: count }, (_, at) => `${name} line ${at}`).join("\n");
export const count = (value, pattern) => JSON.stringify(value).match(pattern)?.length ?? 0;
const signatureOf = (prefix) =>
  createHash("sha1")
    .update(JSON.stringify(prefix, (name, value) => (name === "providerOptions" ? undefined : value)))
    .digest("hex");

/** Each response of the script begins with reasoning. `app.rejected` has the reasons for which requests were rejected. */
export async function open(script, { limit = Infinity, call, ui, ...setup } = {}) {
  const stream = (given) =>
    ai.toUIMessageStream({
      stream: ai.streamText({ ...given, stopWhen: ai.isStepCount(20), ...call?.(given) }).stream,
      ...ui,
    });
  let signature;
  const reasoning = () => [
    { type: "reasoning-start", id: "r" },
    { type: "reasoning-end", id: "r", providerMetadata: { anthropic: { signature } } },
  ];
  const app = new App(() => [...reasoning(), ...(script.shift() ?? says("Fine."))], {
    context: 50_000,
    stream,
    ...setup,
  });
  const { doStream } = app.model;
  const faultOf = ({ prompt, tools }) => {
    const size = Math.ceil(JSON.stringify([prompt, tools]).length / 4);
    if (size > limit) return `prompt is too long: ${size} tokens > ${limit} maximum`;
    if (count([prompt, tools], /cacheControl/g) > 4) return "too many breakpoints";
    const isStale = (part, at) =>
      part.type === "reasoning" &&
      part.providerOptions.anthropic.signature !== signatureOf([tools, prompt.slice(0, at)]);
    return prompt.some(({ content }, at) => [content].flat().some((part) => isStale(part, at)))
      ? "stale reasoning"
      : undefined;
  };
  Object.assign(app.model, {
    modelId: "claude-opus-5-5",
    doStream(options) {
      const message = faultOf(options);
      if (message)
        throw new ai.APICallError({
          message: app.rejected[app.rejected.push(message) - 1],
          statusCode: 400,
          url: "",
          requestBodyValues: {},
        });
      signature = signatureOf([options.tools, options.prompt]);
      return doStream(options);
    },
  });
  app.rejected = [];
  app.tools.read = { inputSchema: ai.jsonSchema({ type: "object" }), execute: () => lines("File", 300) };
  return { app, page: await app.page() };
}

/** Lets the model reject prompts for a reason that the server does not know. */
export function rejects(app, isBad, statusCode = 400) {
  const { doStream } = app.model;
  app.model.doStream = (call) => {
    if (!isBad(JSON.stringify(call.prompt))) return doStream(call);
    app.rejected.push("E1234");
    throw new ai.APICallError({ message: "E1234", statusCode, url: "", requestBodyValues: {}, isRetryable: false });
  };
}
