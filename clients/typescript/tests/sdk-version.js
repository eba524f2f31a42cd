// The installed AI SDK, under the names of version 7.

import * as sdk from "ai";
import installed from "ai/package.json" with { type: "json" };

export * from "ai";

export const isAtLeast = (version) => installed.version.localeCompare(version, "en", { numeric: true }) >= 0;
export const MODEL_VERSION = isAtLeast("7") ? "v4" : "v3";

export const isStepCount = sdk.isStepCount ?? sdk.stepCountIs;
export const toUIMessageStream =
  sdk.toUIMessageStream ??
  (({ stream, ...options }) => stream.toUIMessageStream({ onError: () => "An error occurred.", ...options }));
export const streamText = isAtLeast("7")
  ? sdk.streamText
  : ({ system, instructions = system, ...call }) => ({ stream: sdk.streamText({ ...call, system: instructions }) });
