import { AuiIf, ComposerPrimitive as Composer, ThreadPrimitive } from "@assistant-ui/react";
import type { ReactNode } from "react";

import { useFallbackFocus } from "@/lib/focus";

import { Icon } from "./icon";
import { AssistantMessage, Attached, EditedMessage, UserMessage } from "./messages";

const SUGGESTIONS = [
  "Plan a day in Lisbon",
  "How is the weather in Porto?",
  "Book a hotel in Rome",
  "Count, while I reload the page",
];

export function Thread({ problems }: { problems: ReactNode }): ReactNode {
  const input = useFallbackFocus();
  return (
    <ThreadPrimitive.Viewport className="thread" role="main">
      <AuiIf condition={({ thread }) => thread.isEmpty}>
        <div className="welcome">
          <h2>Where would you like to go?</h2>
          {SUGGESTIONS.map((prompt) => (
            <ThreadPrimitive.Suggestion key={prompt} prompt={prompt} send>
              {prompt}
            </ThreadPrimitive.Suggestion>
          ))}
        </div>
      </AuiIf>
      <ThreadPrimitive.Messages>
        {({ message }) =>
          message.role !== "user" ? (
            <AssistantMessage />
          ) : message.composer.isEditing ? (
            <EditedMessage />
          ) : (
            <UserMessage />
          )
        }
      </ThreadPrimitive.Messages>
      <ThreadPrimitive.ViewportFooter className="footer">
        {problems}
        <Composer.Root className="composer">
          <Composer.AddAttachment className="icon round" aria-label="Attach">
            <Icon name="add" />
          </Composer.AddAttachment>
          <Composer.Attachments>{() => <Attached />}</Composer.Attachments>
          <Composer.Input dir="auto" ref={input} aria-label="Message" placeholder="Ask about a trip" autoFocus />
          <AuiIf condition={({ thread }) => !thread.isRunning}>
            <Composer.Send className="primary round" aria-label="Send">
              <Icon name="send" />
            </Composer.Send>
          </AuiIf>
          <AuiIf condition={({ thread }) => thread.isRunning}>
            <Composer.Cancel className="primary round" aria-label="Stop">
              <Icon name="stop" />
            </Composer.Cancel>
          </AuiIf>
        </Composer.Root>
      </ThreadPrimitive.ViewportFooter>
    </ThreadPrimitive.Viewport>
  );
}
