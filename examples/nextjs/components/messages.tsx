import {
  ActionBarPrimitive as Actions,
  AttachmentPrimitive as Attachment,
  BranchPickerPrimitive as Branch,
  ComposerPrimitive as Composer,
  MessagePrimitive as Message,
  type ToolCallMessagePartProps,
} from "@assistant-ui/react";
import { MarkdownTextPrimitive } from "@assistant-ui/react-markdown";
import type { ReactNode } from "react";

import { Icon } from "./icon";

// An image would make the browser fetch whatever URL the model names.
const Markdown = (): ReactNode => (
  <MarkdownTextPrimitive className="text" containerProps={{ dir: "auto" }} disallowedElements={["img"]} />
);

export function UserMessage(): ReactNode {
  return (
    <Message.Root className="message user">
      <Message.Attachments>{() => <Attached />}</Message.Attachments>
      <div className="text" dir="auto">
        <Message.Parts />
      </div>
      <Actions.Root className="actions" hideWhenRunning>
        <Copy />
        <Actions.Edit className="icon" aria-label="Edit">
          <Icon name="edit" />
        </Actions.Edit>
        <Versions />
      </Actions.Root>
    </Message.Root>
  );
}

function Attached({ children }: { children?: ReactNode }): ReactNode {
  return (
    <Attachment.Root className="attached">
      <span>
        <Attachment.Name />
      </span>
      {children}
    </Attachment.Root>
  );
}

/** The files of a message that is being written or edited. */
export function DraftFiles(): ReactNode {
  return (
    <div className="files">
      <Composer.Attachments>
        {({ attachment }) => (
          <Attached>
            <Attachment.Remove className="icon" aria-label={`Remove ${attachment.name}`}>
              <Icon name="close" />
            </Attachment.Remove>
          </Attached>
        )}
      </Composer.Attachments>
    </div>
  );
}

export function EditedMessage(): ReactNode {
  return (
    <Message.Root className="message">
      <Composer.Root className="composer">
        <DraftFiles />
        <Composer.Input dir="auto" aria-label="Edited message" autoFocus />
        <Composer.Cancel className="secondary">Cancel</Composer.Cancel>
        <Composer.Send className="primary">Save</Composer.Send>
      </Composer.Root>
    </Message.Root>
  );
}

export function AssistantMessage(): ReactNode {
  return (
    <Message.Root className="message assistant">
      <Message.Parts components={{ Text: Markdown, tools: { Fallback: ToolCall } }} />
      <Actions.Root className="actions" hideWhenRunning>
        <Versions />
        <Copy />
        <Actions.Reload className="icon" aria-label="Regenerate">
          <Icon name="regenerate" />
        </Actions.Reload>
      </Actions.Root>
    </Message.Root>
  );
}

/** Shows a tick for a moment after it has copied the message's text. */
function Copy(): ReactNode {
  return (
    <Actions.Copy className="icon copy" aria-label="Copy">
      <Icon name="copy" />
      <Icon name="done" />
    </Actions.Copy>
  );
}

function Versions(): ReactNode {
  return (
    <Branch.Root className="versions" hideWhenSingleBranch>
      <Branch.Previous className="icon" aria-label="Previous version">
        <Icon name="previous" />
      </Branch.Previous>
      <Branch.Number /> / <Branch.Count />
      <Branch.Next className="icon" aria-label="Next version">
        <Icon name="next" />
      </Branch.Next>
    </Branch.Root>
  );
}

function ToolCall({
  toolName,
  args,
  result,
  isError,
  approval,
  status,
  respondToApproval,
}: ToolCallMessagePartProps): ReactNode {
  const isAsking = approval !== undefined && approval.approved === undefined && status.type === "requires-action";
  const outcome = approval?.approved === false ? "Denied" : isError ? "Not done" : result;
  return (
    <div className="tool">
      <div>
        <code>{toolName}</code>
        <small>
          {Object.entries(args)
            .map(([name, value]) => `${name}: ${value}`)
            .join(" · ")}
        </small>
      </div>
      {isAsking && (
        <button className="secondary" onClick={() => respondToApproval({ approved: false })}>
          Deny
        </button>
      )}
      {isAsking && (
        <button className="primary" onClick={() => respondToApproval({ approved: true })}>
          Approve
        </button>
      )}
      {outcome !== undefined && <output>{String(outcome)}</output>}
    </div>
  );
}
