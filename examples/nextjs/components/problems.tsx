// What has failed or has not reached the server, each with a button that sends it again.

import { isTextUIPart } from "ai";
import type { StoredChatHelpers } from "fastpaca/react";
import type { ReactNode } from "react";

import { inWords } from "@/lib/errors";

export function Problems({ chat }: { chat: StoredChatHelpers }): ReactNode {
  // A model that fails before any output leaves the user's message without a reply.
  const lacksReply = chat.messages.at(-1)?.role === "user";
  const retry = chat.pending ? chat.resend : lacksReply && chat.regenerate;
  const reason = chat.pending === "tool" ? "The reload has interrupted a tool." : "Waiting for a connection.";
  return (
    <>
      {(chat.error || chat.pending) && (
        <div className="error" role="alert">
          {chat.error ? inWords(chat.error) : reason}
          {retry && (
            <button className="secondary" onClick={() => retry()}>
              Try again
            </button>
          )}
        </div>
      )}
      {chat.unsent.map((message) => (
        <div key={message.id} className="unsent" role="alert">
          <span>
            Not sent: <bdi>{message.parts.find(isTextUIPart)?.text}</bdi>
          </span>
          <button className="secondary" onClick={() => chat.resend(message)}>
            Send again
          </button>
        </div>
      ))}
    </>
  );
}
