import { AuiIf, ComposerPrimitive as Composer, ThreadPrimitive, useAuiState } from "@assistant-ui/react";
import type { ReactNode } from "react";

import { useFallbackFocus } from "@/lib/focus";

import { Icon } from "./icon";
import { AssistantMessage, DraftFiles, EditedMessage, UserMessage } from "./messages";

const SUGGESTIONS = [
  "Plan a day in Lisbon",
  "How is the weather in Porto?",
  "Book a hotel in Rome",
  "Count, while I reload the page",
];

/**
 * `onStop` replaces assistant-ui's own cancel. Before the reply's first word, that would move the user's message back
 * into the field, although the message is stored.
 */
export function Thread({ problems, onStop }: { problems: ReactNode; onStop: () => void }): ReactNode {
  const input = useFallbackFocus();
  const isRunning = useAuiState(({ thread }) => thread.isRunning);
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
          <DraftFiles />
          <Composer.AddAttachment className="icon round" aria-label="Attach">
            <Icon name="add" />
          </Composer.AddAttachment>
          <Composer.Input
            dir="auto"
            ref={input}
            aria-label="Message"
            placeholder="Ask about a trip"
            autoFocus
            cancelOnEscape={false}
            onKeyDown={({ key, nativeEvent }) => key === "Escape" && !nativeEvent.isComposing && isRunning && onStop()}
          />
          {isRunning ? (
            <button className="primary round" aria-label="Stop" type="button" onClick={onStop}>
              <Icon name="stop" />
            </button>
          ) : (
            <Composer.Send className="primary round" aria-label="Send">
              <Icon name="send" />
            </Composer.Send>
          )}
        </Composer.Root>
      </ThreadPrimitive.ViewportFooter>
    </ThreadPrimitive.Viewport>
  );
}
