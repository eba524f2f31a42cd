// Extends the SDK's `Chat` with the two abilities that a stored chat needs: to show the replayed chunks of a resumed
// reply in a single render, and to show a failure that no stream has reported.

import { Chat } from "@ai-sdk/react";
import type { ChatInit, UIMessage } from "ai";

export class StoredChat<Message extends UIMessage> extends Chat<Message> {
  /** @param isResumed Returns whether the newest stream is a reconnection to a reply that was already running. */
  constructor(init: ChatInit<Message>, isResumed: () => boolean) {
    // Cast the options, because `@ai-sdk/react` may depend on another copy of `ai`, whose types TypeScript treats as
    // different.
    super(init as never);
    // Render only once for all chunks of a resumed stream that arrive together. Such a stream begins by replaying all
    // earlier chunks. Older SDKs render each chunk synchronously, and React fails with "Maximum update depth exceeded"
    // after 50 such renders.
    const subscribe = this["~registerMessagesCallback"];
    const mustBatch = () => this.status === "streaming" && isResumed();
    this["~registerMessagesCallback"] = (render, throttleMs) => subscribe(batched(render, mustBatch), throttleMs);
  }

  /** Sets `error` and `status` as a failed stream would. The next request clears the error. */
  showError(error: Error): void {
    this.setStatus({ status: "error", error });
  }
}

/** Wraps `callback` so that, while `mustBatch` returns true, a burst of calls runs it once, after the burst. */
function batched(callback: () => void, mustBatch: () => boolean): () => void {
  let isScheduled = false;
  return () => {
    if (!mustBatch()) return callback();
    if (isScheduled) return;
    isScheduled = true;
    setTimeout(() => {
      isScheduled = false;
      callback();
    });
  };
}
