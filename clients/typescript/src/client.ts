// Defines the `Fastpaca` client. It inherits the methods that wrap HTTP routes from `Endpoints`, and adds
// `conversation`, which returns a `Chat` handle for one conversation.

import { Chat, ChatOptions } from "./chat.js";
import type { Id } from "./data/ids.js";
import { Endpoints } from "./endpoints.js";

/** A client for one server or cluster. It retries failed requests, and fails over between nodes. */
export class Fastpaca extends Endpoints {
  /** Returns a handle for one conversation, without sending a request. The first append creates the conversation. */
  conversation(id: Id, options: ChatOptions = {}): Chat {
    return new Chat(this, id, options);
  }
}
