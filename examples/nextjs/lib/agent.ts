import { anthropic } from "@ai-sdk/anthropic";
import { tool, ToolLoopAgent } from "ai";
import { z } from "zod";

import { scripted } from "./scripted";

export const agent = new ToolLoopAgent({
  model: process.env.ANTHROPIC_API_KEY ? anthropic(process.env.MODEL ?? "claude-sonnet-5-5") : scripted,
  instructions: "You help to plan trips. Be brief.",
  tools: {
    weather: tool({
      description: "Tomorrow's weather in a city",
      inputSchema: z.object({ city: z.string() }),
      execute: () => "Sunny, 24 °C",
    }),
    // The page runs this one.
    locate: tool({
      description: "The user's latitude and longitude",
      inputSchema: z.object({}),
      outputSchema: z.string(),
    }),
    book_hotel: tool({
      description: "Books a hotel room, and charges the user's card",
      inputSchema: z.object({ city: z.string(), nights: z.number() }),
      execute: () => `Booking ${crypto.randomUUID().slice(0, 6).toUpperCase()}`,
    }),
  },
  toolApproval: { book_hotel: "user-approval" },
});
