// A guest's page. Its share token reads the chat as it was when the link was made, and nothing else.

import { Fastpaca } from "fastpaca";

import { backend } from "./backend.js";
import { $, content, isMessage, message } from "./view.js";

try {
  const { url, id, title, token } = await backend("/shared", { secret: location.hash.slice(1) });
  $("title").textContent = title;
  for await (const event of new Fastpaca(url, token).conversation(id).events({ media: "link" })) {
    if (isMessage(event)) $("messages").append(message(event.seq, content(event)));
  }
} catch (error) {
  $("title").textContent = error instanceof TypeError ? "The server cannot be reached. Please reload." : error.message;
}
