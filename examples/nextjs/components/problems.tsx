// What has failed or has not reached the server, each with a button that sends it again.

import { convertFileListToFileUIParts, isFileUIPart, isTextUIPart, type UIMessage } from "ai";
import type { StoredChatHelpers } from "fastpaca/react";
import Link from "next/link";
import { type ReactNode, useRef } from "react";

import { inWords } from "@/lib/errors";

import { Icon } from "./icon";

export function Problems({ chat }: { chat: StoredChatHelpers }): ReactNode {
  return (
    <>
      {chat.isErased ? <Erased /> : <Failure chat={chat} />}
      {chat.unsent.map((message) => (
        <Unsent key={message.id} chat={chat} message={message} />
      ))}
    </>
  );
}

function Erased(): ReactNode {
  return (
    <div className="error" role="alert">
      This chat was erased.
      <Link className="secondary" href="/" prefetch={false}>
        Start a new chat
      </Link>
    </div>
  );
}

function Failure({ chat }: { chat: StoredChatHelpers }): ReactNode {
  if (!chat.error && !chat.pending) return null;
  // A model that fails before any output leaves the user's message without a reply.
  const lacksReply = chat.messages.at(-1)?.role === "user";
  const retry = chat.pending ? chat.resend : lacksReply && chat.regenerate;
  const reason = chat.pending === "tool" ? "The reload has interrupted a tool." : "Waiting for a connection.";
  return (
    <div className="error" role="alert">
      {chat.error ? inWords(chat.error) : reason}
      {retry && (
        <button className="secondary" onClick={() => retry()}>
          Try again
        </button>
      )}
    </div>
  );
}

function Unsent({ chat, message }: { chat: StoredChatHelpers; message: UIMessage }): ReactNode {
  const picker = useRef<HTMLInputElement>(null);
  const files = message.parts.filter(isFileUIPart);
  // A large file does not survive a reload.
  const lost = files.filter(({ url }) => url === "");

  async function resendWith(chosen: FileList | null): Promise<void> {
    const kept = message.parts.filter((part) => !isFileUIPart(part) || !lost.includes(part));
    if (chosen?.length)
      await chat.resend({ ...message, parts: [...kept, ...(await convertFileListToFileUIParts(chosen))] });
  }

  return (
    <div className="unsent" role="alert">
      <div>
        <p>
          Not sent: <bdi>{message.parts.find(isTextUIPart)?.text}</bdi>
        </p>
        {files.map((file, at) => (
          <small key={at}>
            {file.filename} {lost.includes(file) && "was lost in the reload."}
          </small>
        ))}
      </div>
      <input ref={picker} type="file" multiple hidden onChange={({ target }) => resendWith(target.files)} />
      <button
        className="secondary"
        disabled={chat.status === "submitted" || chat.status === "streaming"}
        onClick={() => (lost.length > 0 ? picker.current?.click() : chat.resend(message))}
      >
        {lost.length > 0 ? "Attach and send" : "Send again"}
      </button>
      <button className="icon round" aria-label="Discard" onClick={() => chat.discard(message)}>
        <Icon name="close" />
      </button>
    </div>
  );
}
