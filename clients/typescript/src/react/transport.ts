// Implements the SDK's `ChatTransport`. It records each request in the ledger, sends it as a `StreamRequest`, and
// records the outcome. Requests may overlap, so each keeps its own state.

import { type ChatTransport, DefaultChatTransport, generateId, type UIMessage, type UIMessageChunk } from "ai";

import type { Context } from "./context.js";
import { REQUESTER_CHUNK } from "./markers.js";
import { afterLastReply, countSteps, isSame, without } from "./messages.js";
import { FOR_QUEUE, outcomeOf, Post } from "./post.js";
import type { Stop } from "./stop.js";
import { abortError, PostedMessage, StreamRequest } from "./stream-request.js";
import { ResponseTap } from "./tap.js";
import type { Tools } from "./tools.js";

type Sent<Message extends UIMessage> = Parameters<ChatTransport<Message>["sendMessages"]>[0];
type Chunks = ReadableStream<UIMessageChunk>;

export class Transport<Message extends UIMessage> implements ChatTransport<Message> {
  readonly resumeStreamIsReplay = true;
  private newest?: StreamRequest;
  /** Reads the newest response of `turn`. It is used only if the page has `onToolCall`, but not `post`. */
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
    // A retry includes the withheld messages, because the user has asked for it.
    if (post.attempt === 1) context.moveToUnsent(without(withheld, [message]));
    const { messages } = context.tab.chat;
    const requester = generateId();
    // Send the token only with `post`, because a route with a strict schema would reject the unknown field.
    const token = context.tab.options.post && { fastpaca_requester: requester };
    const fields = { ...context.posted(messages), trigger, messageId, ...token };
    const confirmResponses = toolResponses.post(message);
    const { turn, postedSteps, proof } = ledger.pending;
    ledger.addRequest(requester, message.id);
    const outgoing = outbox.find(message.id);
    ledger.record({ postedSteps: countSteps(message), proof: outgoing?.isEdit === false ? message.id : undefined });
    // Cancel a pending stop for this same turn. Keep a stop for an earlier turn until this request has arrived.
    if (this.stop.isFor(messages)) ledger.record({ stop: undefined });
    const earlierStop = ledger.pending.stop;
    // Cancel any resume that is still connecting, because its reply would appear after this request's message.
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
      // The application's `body` may throw before there is a request.
      if (post.outcome === "sending") post.outcome = "rejected";
      // After an error response, stop expecting a reply. If one appears, another tab has probably requested it.
      const expectsNoReply = post.status !== undefined || post.outcome === "rejected";
      if (expectsNoReply && post === context.post) ledger.record({ turn, postedSteps, proof });
      post.endedAt = Date.now();
      request.end();
      throw error;
    }
  }

  async reconnectToStream(options: { chatId: string }): Promise<Chunks | null> {
    const request = this.addRequest();
    const send = (init: RequestInit) => this.context.requestReplay(init);
    const transport = new DefaultChatTransport<Message>({ fetch: (_, init = {}) => request.open(init, send) });
    const chunks = await transport.reconnectToStream(options);
    return chunks && this.observed(chunks, request);
  }

  /** Makes this the newest request, and puts a user's message into the outbox. */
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
      outbox.clearUnsent();
      // Do not track the message of a regenerate if the page has shown it before, since it contains no new text.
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
    this.context.post = { trigger, messageId, message, carried, version, attempt, outcome: "sending" };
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
    if (post.trigger !== FOR_QUEUE || response.status !== 409) return response;
    post.outcome = "rejected";
    if ((await response.clone().text()).includes("over_budget")) return response;
    // Another tab requested the reply to the queue first, which is not an error.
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
      else request.requester = (chunk.data as string | null) ?? undefined;
    };
    return chunks.pipeThrough(new TransformStream({ transform }));
  }

  private onStart(request: StreamRequest, messageId: string): void {
    const { log, ledger } = this.context;
    log.see([{ id: messageId }]);
    if (request.posted === undefined || request.hasStarted) return;
    request.hasStarted = true;
    const { role, id } = request.posted.message;
    // Track the reply's ID instead of the posted message's, so that another tab's regenerate does not count as this
    // tab's turn. If this tab has made a newer request, keep both IDs.
    ledger.addToTurn(messageId, request === this.newest ? id : undefined);
    ledger.record({ proof: messageId, ...(id !== messageId && { postedSteps: 0 }) });
    // A tool response has released queued messages, and this stream is the reply to them. The SDK would copy the
    // previous message's parts into that reply. So end the stream: the loop loads the queued messages, and then resumes
    // the reply.
    if (role === "assistant" && id !== messageId) throw abortError();
  }
}
