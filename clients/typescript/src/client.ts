// The client. It has one method for each request, and `conversation` returns the more convenient `Chat`.

import { Chat, ChatOptions } from "./chat.js";
import type { Id } from "./data/ids.js";
import { Endpoints } from "./endpoints.js";

export class Fastpaca extends Endpoints {
  /** A handle for one conversation. Sends nothing: the first append creates it. */
  conversation(id: Id, options: ChatOptions = {}): Chat {
    return new Chat(this, id, options);
  }
}
