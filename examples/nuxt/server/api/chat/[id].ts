// Lets the page catch up, load older messages, resume a reply and stop it. The file's name has no method, because
// it receives both `GET` and `DELETE`.

import { serveChat } from "fastpaca/ai-sdk";

export default userRoute((event, owned_by) => {
  // Nuxt does not report that a browser has left. Without this signal, each reload would leave a connection to
  // Fastpaca open until the reply ends.
  const left = new AbortController();
  event.node.res.on("close", () => left.abort());
  const request = new Request(getRequestURL(event), { method: event.method, signal: left.signal });
  return serveChat(fp, chatId(event), request, { limit: 50, owned_by });
});
