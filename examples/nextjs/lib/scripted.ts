// Stands in for a model if there is no key. It reacts to a few words of the user's message.

import { setTimeout } from "node:timers/promises";

import { simulateReadableStream } from "ai";
import { MockLanguageModelV4 } from "ai/test";

type Call = Parameters<MockLanguageModelV4["doStream"]>[0];
type Part =
  Awaited<ReturnType<MockLanguageModelV4["doStream"]>>["stream"] extends ReadableStream<infer Each> ? Each : never;

const usage = {
  inputTokens: { total: undefined, noCache: undefined, cacheRead: undefined, cacheWrite: undefined },
  outputTokens: { total: undefined, text: undefined, reasoning: undefined },
};
const PLANS = [
  "1. **Morning:** the old town, before the crowds\n2. **Noon:** lunch at the market\n3. **Evening:** sunset from the highest hill",
  "1. **Morning:** coffee by the river\n2. **Noon:** one museum, slowly\n3. **Evening:** dinner where the menu has no pictures",
];
const AFTER_TOOL: Record<string, string> = {
  weather: "Tomorrow is a good day to be outside.",
  book_hotel: "Your room is booked.",
  locate:
    "Walk in any direction for ten minutes, take the first street that leads uphill, and stop at the second café.",
};
const BEFORE_LOCATE = "That depends on where you are. Your browser knows that better than I do, so I will ask it now.";
const THINKING_MS = 60_000;
let plans = 0;

export const scripted = new MockLanguageModelV4({ modelId: "scripted" });
// As an option, the mock would keep every request.
scripted.doStream = async ({ prompt, abortSignal }) => {
  const text = userTexts(prompt).at(-1) ?? "";
  if (/fail/i.test(text)) throw new Error("The scripted model has failed, as it was asked to.");
  if (/think/i.test(text)) await setTimeout(THINKING_MS, undefined, { signal: abortSignal });
  return { stream: simulateReadableStream({ chunks: replyTo(prompt), chunkDelayInMs: 30 }) };
};

function userTexts(prompt: Call["prompt"]): string[] {
  return prompt
    .filter((message) => message.role === "user")
    .map(({ content }) => content.map((part) => (part.type === "text" ? part.text : "")).join(" "));
}

function replyTo(prompt: Call["prompt"]): Part[] {
  const last = prompt.at(-1);
  const result = last?.role === "tool" ? last.content.find((part) => part.type === "tool-result") : undefined;
  if (result?.output.type === "execution-denied") return say("All right, I have booked nothing.");
  if (result) return say(AFTER_TOOL[result.toolName]);

  const asked = userTexts(prompt);
  const text = asked.at(-1) ?? "";
  const city = [...asked.join(" ").matchAll(/ in (\p{Lu}\p{L}+)/gu)].at(-1)?.[1] ?? "Lisbon";
  if (/weather/i.test(text)) return call("weather", { city });
  if (/book/i.test(text)) return call("book_hotel", { city, nights: 2 });
  if (/nearby/i.test(text)) return [...say(BEFORE_LOCATE).slice(0, -1), ...call("locate", {})];
  if (/count/i.test(text)) return say(Array.from({ length: 5_000 }, (_, at) => at + 1).join(", "));
  return say(`Here is a day in ${city}:\n\n${PLANS[plans++ % PLANS.length]}`);
}

function say(text: string): Part[] {
  return [
    { type: "text-start", id: "0" },
    ...text.split(/(?<= )/).map((delta): Part => ({ type: "text-delta", id: "0", delta })),
    { type: "text-end", id: "0" },
    { type: "finish", finishReason: { unified: "stop", raw: undefined }, usage },
  ];
}

function call(toolName: string, input: object): Part[] {
  return [
    { type: "tool-call", toolCallId: crypto.randomUUID(), toolName, input: JSON.stringify(input) },
    { type: "finish", finishReason: { unified: "tool-calls", raw: undefined }, usage },
  ];
}
