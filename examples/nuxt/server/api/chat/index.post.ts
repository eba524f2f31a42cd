// Stores each message, and streams its reply. `save` continues if the browser leaves.

import { createUIMessageStreamResponse, isStepCount, streamText, toUIMessageStream } from "ai";
import { enqueue, turn } from "fastpaca/ai-sdk";

export default userRoute(async (event, owned_by) => {
  const body = await readBody(event);
  if (body?.trigger === "queue-message") return Response.json(await enqueue(fp, body, { owned_by }));

  const { request, save, done } = await turn(fp, body, {
    model,
    tools,
    instructions: "Be brief.",
    context_tokens: 128_000,
    owned_by,
  });
  event.waitUntil(done); // keeps a serverless function alive until the reply is stored

  const stream = save(() => toUIMessageStream(streamText({ model, stopWhen: isStepCount(5), ...request })));
  return createUIMessageStreamResponse({ stream });
});
