// Implements the SDK's `ChatTransport`. It records each request as pending work, sends it as a `StreamRequest`, and
// records the outcome. Requests may overlap, so each request keeps its own state.

import { type ChatTransport, DefaultChatTransport, generateId, type UIMessage, type UIMessageChunk } from "ai";

import type { Context } from "./context.js";
import { REQUESTER_CHUNK } from "./markers.js";
import { afterLastReply, countSteps, isSame, without } from "./messages.js";
import { AFTER_POLL, FOR_QUEUE, outcomeOf, Post } from "./post.js";
import type { Stop } from "./stop.js";
import { abortError, PostedMessage, StreamRequest } from "./stream-request.js";
import { ResponseTap } from "./tap.js";
import type { Tools } from "./tools.js";

type Sent<Message extends UIMessage> = Parameters<ChatTransport<Message>["sendMessages"]>[0];
type Chunks = ReadableStream<UIMessageChunk>;

export class Transport<Message extends UIMessage> implements ChatTransport<Message> {
  readonly resumeStreamIsReplay = true;
  private newest?: StreamRequest;
  /**
   * Reads a copy of the newest response of `turn`, to find the tool calls that this tab must run. Used only if the
   * hook's option `onToolCall` is set and its option `post` is not.
   */
  private tap?: ResponseTap;

  constructor(
    private readonly context: Context<Message>,
    private readonly tools: Tools<Message>,
    private readonly stop: Stop<Message>,
    private readonly onStream: () => void,
  ) {}

  /** Whether the response to the newest request has begun to stream. */
  get hasStreamed(): boolean {
    return this.newest?.hasBytes ?? false;
  }

  /** Whether the newest request resumes a reply. Also true before the first request. */
  get isResumed(): boolean {
    return this.newest?.posted === undefined;
  }

  /** Closes all requests except those that are still uploading. */
  closeStreams(): void {
    this.tap?.dismiss();
    for (const request of this.context.openRequests) if (!request.isUploading) request.close();
  }

  async sendMessages(sent: Sent<Message>): Promise<Chunks> {
    const { context } = this;
    const { routes, log, ledger, outbox, toolResponses, withheld } = context;
    const post = this.record(sent);
    const { trigger, messageId, message } = post;
    // Move the messages that must not be posted again after a failed request (`withheld`) to `unsent`. Skip this when
    // the failed request itself is being retried, because a retry should post the same messages.
    if (post.attempt === 1) context.withhold(without(withheld, [message]));
    const { messages } = context.tab.chat;
    const requester = generateId();
    // Send the token that identifies this request only if the hook's option `post` is set, because a route with a
    // strict schema would reject the unknown field.
    const token = context.tab.options.post && { fastpaca_requester: requester };
    const fields = { ...context.posted(messages), trigger, messageId, ...token };
    const confirmResponses = toolResponses.post(message);
    const { turn, postedSteps, proof } = ledger.pending;
    ledger.addRequest(requester, message.id);
    const outgoing = outbox.find(message.id);
    ledger.record({ postedSteps: countSteps(message), proof: outgoing?.isEdit === false ? message.id : undefined });
    // Discard an unconfirmed stop for the user message that this request wants a reply to, so that the stop cannot end
    // the new reply. An unconfirmed stop for an earlier turn is kept until the route accepts this request.
    if (this.stop.isFor(messages)) ledger.record({ stop: undefined });
    const earlierStop = ledger.pending.stop;
    // Cancel any request to resume an earlier reply that is still connecting, because that reply would appear after the
    // message that is now being sent.
    for (const request of context.openRequests) if (!request.posted && request.state === "connecting") request.close();
    const request = this.addRequest({ message, isEdit: outgoing?.isEdit });
    log.outdate();
    context.tab.wake();

    // Wait for any stop request in flight, so that it cannot end the new reply.
    const stopped = this.stop.request?.catch(() => {});
    const transport = new DefaultChatTransport<Message>({
      prepareSendMessagesRequest: async ({ body }) => ({
        body: await request.unlessAborted(routes.body({ ...body, ...fields })),
      }),
      fetch: (_, init = {}) => this.send(post, request, init, stopped),
    });
    try {
      const chunks = await transport.sendMessages(sent);
      confirmResponses();
      if (ledger.pending.stop === earlierStop) ledger.record({ stop: undefined });
      if (trigger === FOR_QUEUE) ledger.record({ unanswered: undefined });
      else outbox.remove(message);
      return this.observed(chunks, request);
    } catch (error) {
      // Mark the request as rejected if it failed before it was sent, as when the application's `body` function throws.
      if (post.outcome === "sending") post.outcome = "rejected";
      // If the request received an error response or was never sent, undo the record that this tab awaits a reply. Any
      // reply that appears later was probably requested by another tab.
      const expectsNoReply = post.status !== undefined || post.outcome === "rejected";
      if (expectsNoReply && post === context.post) ledger.record({ turn, postedSteps, proof });
      post.endedAt = Date.now();
      request.end();
      throw error;
    } finally {
      if (post.outcome === "accepted") for (const { id } of afterLastReply(messages)) context.acceptedIds.add(id);
    }
  }

  async reconnectToStream(options: { chatId: string }): Promise<Chunks | null> {
    const request = this.addRequest();
    const send = (init: RequestInit) => this.context.requestReplay(init);
    const transport = new DefaultChatTransport<Message>({ fetch: (_, init = {}) => request.open(init, send) });
    const chunks = await transport.reconnectToStream(options);
    return chunks && this.observed(chunks, request);
  }

  /** Records a request as the tab's newest, and tracks its user message in the outbox until the message is stored. */
  private record({ messages, messageId, body, headers, ...sent }: Sent<Message>): Post {
    const { log, outbox, ledger, post: previous } = this.context;
    const trigger = sent.metadata === FOR_QUEUE && sent.trigger === "regenerate-message" ? FOR_QUEUE : sent.trigger;
    // If the list is empty, record a blank message. The route then rejects the request.
    const message: UIMessage = messages.at(-1) ?? { id: "", role: "system", parts: [] };
    const isRepeated = previous?.outcome !== "accepted" && isSame(previous?.message, message);
    const recorded = outbox.find(message.id);
    if (recorded && isSame(recorded.message, message)) {
      outbox.add(message as Message, "page", recorded.isEdit);
    } else if (message.role === "user" && trigger !== FOR_QUEUE && !isRepeated) {
      // Track the user message until it is stored, unless the request only regenerates the reply to a message that the
      // page has shown before. Such a request contains no new text that could be lost.
      const wasShown = log.seen.has(message.id);
      if (trigger === "submit-message" || !wasShown) outbox.add(message as Message, "page", wasShown);
    }
    log.see(messages);
    const replaced = log.transcript.find((_, at, all) => all[at - 1]?.id === message.id);
    if (replaced) ledger.record({ replaced: replaced.id });
    if (trigger !== FOR_QUEUE) ledger.options = { body, headers };
    const attempt = isRepeated ? previous!.attempt + 1 : 1;
    const carried = afterLastReply(messages);
    const { version } = log.stored;
    const isClaim = trigger === FOR_QUEUE || sent.metadata === AFTER_POLL;
    this.context.post = { trigger, messageId, isClaim, message, carried, version, attempt, outcome: "sending" };
    return this.context.post;
  }

  private async send(
    post: Post,
    request: StreamRequest,
    init: RequestInit,
    stopped?: Promise<void>,
  ): Promise<Response> {
    const send = async (given: RequestInit) => {
      await stopped;
      return this.context.routes.post(given);
    };
    const tap = this.replaceTap(request);
    const response = await request.open(init, tap ? (given) => tap.open(given, send) : send).catch((error) => {
      post.outcome = request.hasArrived ? "accepted" : "lost";
      throw error;
    });
    post.outcome = outcomeOf(response);
    post.status = response.status;
    if (!post.isClaim || response.status !== 409) return response;
    if (post.trigger === FOR_QUEUE) post.outcome = "rejected";
    if ((await response.clone().text()).includes("over_budget")) return response;
    // End the request without showing an error. The 409 usually means that another tab or a worker has taken the turn.
    throw abortError();
  }

  private replaceTap(request: StreamRequest): ResponseTap | undefined {
    const { post, onToolCall } = this.context.tab.options;
    this.tap?.dismiss();
    this.tap = onToolCall && !post ? new ResponseTap(request, (calls) => this.tools.claim(calls)) : undefined;
    return this.tap;
  }

  private addRequest(posted?: PostedMessage): StreamRequest {
    const { context } = this;
    const request: StreamRequest = new StreamRequest(posted, {
      onStream: this.onStream,
      onEnd: () => context.openRequests.delete(request),
    });
    context.openRequests.add(request);
    context.isBehind = true;
    return (this.newest = request);
  }

  /** Records the reply's ID, tool calls and end as the chunks pass, before the SDK reads them. */
  private observed(chunks: Chunks, request: StreamRequest): Chunks {
    const transform = (chunk: UIMessageChunk, stream: TransformStreamDefaultController<UIMessageChunk>) => {
      if (chunk.type === "start" && chunk.messageId) this.onStart(request, chunk.messageId);
      if (chunk.type === "tool-input-available") this.tools.expect(chunk.toolCallId, request);
      if (chunk.type === "start-step" || chunk.type === "finish") request.hasFinished = chunk.type === "finish";
      if (chunk.type === "finish" && request === this.newest && request.posted) this.context.isBehind = false;
      if (chunk.type !== REQUESTER_CHUNK) stream.enqueue(chunk);
      else if (request.posted) this.context.log.expectChat();
      else request.requester = (chunk.data as string | null) ?? undefined;
    };
    return chunks.pipeThrough(new TransformStream({ transform }));
  }

  private onStart(request: StreamRequest, messageId: string): void {
    const { log, ledger } = this.context;
    log.see([{ id: messageId }]);
    if (request.posted === undefined || request.hasStarted) return;
    request.hasStarted = true;
    this.context.acceptedIds.add(messageId);
    const { role, id } = request.posted.message;
    // Record the reply's ID in place of the posted message's ID. If another tab later regenerates the reply to that
    // message, this tab then does not mistake the new reply for its own. If this tab has made a newer request, keep
    // both IDs.
    ledger.addToTurn(messageId, request === this.newest ? id : undefined);
    ledger.record({ proof: messageId, ...(id !== messageId && { postedSteps: 0 }) });
    // End the stream if the tab posted approvals or tool results, but the route began a new message instead of
    // continuing the posted one. The new message is the reply to queued user messages, and the SDK would wrongly copy
    // the posted message's parts into it. The polling loop loads the queued messages, and then resumes the reply.
    if (role === "assistant" && id !== messageId) throw abortError();
  }
}
