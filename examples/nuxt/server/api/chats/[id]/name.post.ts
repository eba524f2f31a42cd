// Lets the model write a title. In a route of its own, that never delays a reply, and it survives a stop. If the user
// renames or clears the chat meanwhile, `reviseMetadata` keeps the user's change.

import { generateText, isTextUIPart, type UIMessage } from "ai";

export default userRoute(async (event, owned_by) => {
  const chat = fp.conversation(chatId(event), { format: "ai-sdk", owned_by });
  const { metadata, version } = await chat.get();
  const [first] = metadata.title ? [] : await chat.messages<UIMessage>();
  if (!first) return Response.json(false);
  const prompt = `Write a short title for a chat that begins with: ${first.parts.find(isTextUIPart)?.text ?? "a file"}`;
  const title = (await generateText({ model, prompt })).text.slice(0, 80);
  return Response.json(
    await chat.reviseMetadata((now) => ({ title: now.metadata.title ?? title }), { since: version }),
  );
});
