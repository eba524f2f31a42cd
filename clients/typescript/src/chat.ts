// One conversation, with its format, settings and summariser given once.

import type { Fastpaca } from "./client.js";
import { isRefused, path, randomId, segment } from "./http.js";
import { withInstructions } from "./instructions.js";
import { Reply, ReplyOptions, Source } from "./reply.js";
import { Summarise, summariseByPlan } from "./summaries.js";
import type { TokenOptions } from "./token.js";
import { Transcript, watch, WatchOptions } from "./transcript.js";
import type {
  Appended, AppendOptions, Conversation, FollowOptions, Format, Frame, LogEvent, Outcome, Part, Query, RewindOptions,
  Rewound, Settings, Window,
} from "./types.js";

/** The settings apply only if an append creates the conversation. `update` changes them. */
export interface ChatOptions extends Settings {
  /** The format of the messages that you append, and of the requests that you get. */
  format?: Format;
  /** Called in the background whenever a window says that a summary is due. */
  summarise?: Summarise;
}

export class Chat {
  private readonly format?: Format;
  private readonly summariser?: Summarise;
  private readonly settings: Settings;

  /** @internal */
  constructor(private readonly client: Fastpaca, readonly id: string, private readonly options: ChatOptions) {
    ({ format: this.format, summarise: this.summariser, ...this.settings } = options);
  }

  /** Appends messages as your SDK has them, atomically and exactly once. To add options, pass a list. */
  append(messages: object[], options?: AppendOptions): Promise<Appended>;
  append(...messages: object[]): Promise<Appended>;
  append(...given: (object | undefined)[]): Promise<Appended> {
    const [messages, options] = Array.isArray(given[0]) ? [given[0], given[1]] : [given];
    const defaults = { format: this.format, create: this.settings };
    return this.client.append(this.id, messages.length === 1 ? messages[0] : messages, { ...defaults, ...options });
  }

  /** Appends data that no model sees, such as a rating, as an event with one part of the type `data-KIND`. */
  note(kind: string, data: unknown): Promise<Appended> {
    return this.client.append(this.id, { role: "assistant", parts: [{ type: `data-${kind}`, data }] }, { create: this.settings });
  }

  /**
   * The next request for the model, to spread into the call of its SDK. Pass `instructions` here: given to the
   * SDK, they would replace the summaries. Other options go to the window's query.
   */
  async request({ instructions, format = this.format, ...query }: Query & { instructions?: string; format?: Format } = {}): Promise<any> {
    if (format === undefined) throw new TypeError("a request needs a format: conversation(id, { format })");
    const { request } = this.summariseIfDue(await this.client.window(this.id, { ...query, format }));
    const { systemInstruction, ...rest } = instructions ? withInstructions(format, request, instructions) : request;
    // Gemini's SDK ignores the field anywhere else.
    return systemInstruction ? { ...rest, config: { systemInstruction } } : rest;
  }

  /** The window's messages in their stored form. */
  async window(query: Query = {}): Promise<Window> {
    return this.summariseIfDue(await this.client.window(this.id, query));
  }

  /** All messages as they were appended, without notes and rewound or redacted messages. */
  async messages<Message = any>(): Promise<Message[]> {
    const messages: Message[] = [];
    const query = { format: this.format, include_taken_back: false };
    try {
      for await (const event of this.client.events<any>(this.id, 1, undefined, query)) {
        const message = this.format ? event.message : event;
        if (!event.erased && !message.erased && !isNote(message)) messages.push(message);
      }
    } catch (error) {
      if (isRefused(error, "not_found")) return [];
      throw error;
    }
    return messages;
  }

  /** The log in its stored form, including rewound events. */
  events(query: Query & { from_seq?: number; to_seq?: number } = {}): AsyncGenerator<LogEvent> {
    const { from_seq, to_seq, ...rest } = query;
    return this.client.events(this.id, from_seq, to_seq, rest);
  }

  /** Begins a reply, and writes the model's stream to it in the background. */
  async reply<Chunk>(source: Source<Chunk>, options: ReplyOptions = {}): Promise<Reply<Chunk>> {
    const reply = await Reply.begin(this.client.http, this.id, source, { format: this.format ?? "text", ...options });
    this.client.track(`reply ${randomId()}`, reply.settled);
    return reply;
  }

  /** Stops the open replies, or the one with this ID, wherever they are being written. Their text stays. */
  async stop(reply?: string): Promise<Outcome[]> {
    const { http } = this.client;
    const open = reply ? [{ id: reply }] : (await http.json<{ replies: { id: string }[] }>("GET", path(this.id, "/replies"))).replies;
    return Promise.all(open.map(({ id }) => http.json<Outcome>("POST", path(this.id, `/replies/${segment(id)}/stop`))));
  }

  /** Writes the summaries that are due, after any that are being written, and returns how many. */
  async summarise(summarise = this.summariser): Promise<number> {
    if (summarise === undefined) throw new TypeError("summaries need a model: conversation(id, { summarise })");
    const name = `summary ${this.id}`;
    while (this.client.jobs.has(name)) await this.client.jobs.get(name);
    const job = summariseByPlan(this.client.http, this.id, summarise);
    this.client.track(name, job);
    return job;
  }

  private summariseIfDue<W extends { compaction_due?: boolean }>(window: W): W {
    if (window.compaction_due && this.summariser && !this.client.jobs.has(`summary ${this.id}`)) {
      this.summarise().catch((error) => console.warn(`fastpaca: could not summarise ${this.id}:`, error));
    }
    return window;
  }

  /** What a page shows, again after each change. Ends when the conversation is deleted or erased. */
  watch(options: WatchOptions = {}): AsyncGenerator<Transcript> {
    return watch(this.client, this.id, options);
  }

  follow(cursor?: number, options?: FollowOptions): AsyncGenerator<Frame> {
    return this.client.follow(this.id, cursor, options);
  }

  rewind(toSeq: number, options?: RewindOptions): Promise<Rewound> {
    return this.client.rewind(this.id, toSeq, options);
  }

  /** Copies the first `atSeq` events, or all, to a new conversation. */
  async fork(id: string, atSeq?: number): Promise<Chat> {
    await this.client.fork(this.id, id, atSeq);
    return this.client.conversation(id, this.options);
  }

  get(): Promise<Conversation> {
    return this.client.get(this.id);
  }

  /** Changes settings, and merges `metadata`. With `touch: false`, the conversation keeps its position in lists. */
  async update({ metadata, touch, ...settings }: Settings & { touch?: boolean }): Promise<Conversation> {
    // `PUT` alone would create an erased conversation again.
    const current = metadata ? await this.client.patchMetadata(this.id, metadata, { touch }).then(() => this.get()) : await this.get();
    return Object.keys(settings).length === 0 ? current : this.client.put(this.id, settings);
  }

  erase(): Promise<{ erasure: number }> {
    return this.client.erase(this.id);
  }

  /** Signs a token with which a browser can read this conversation. */
  token(user: string, options: TokenOptions = {}): Promise<string> {
    return this.client.token(user, { ...options, conversation: this.id });
  }
}

/** An AI SDK message may have only data parts too, but it has an ID. */
function isNote({ id, parts }: { id?: string; parts?: Part[] }): boolean {
  return id === undefined && parts?.length === 1 && parts[0].type?.startsWith("data-");
}
