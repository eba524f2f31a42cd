// Inserts excerpts of the user's other chats into each model call of a turn. The tool `recall_other_chats` returns only
// references to the excerpts. A wrapper around the model replaces the references with their text, so the SDK's steps,
// the stream and the log never contain that text.

import { Others, UNEXPANDED } from "../recall/other-chats.js";
import { referenceOf, referencesIn } from "../recall/references.js";
import type { NextRequest, RequestOptions } from "../types.js";
import { Chunk, Model, ModelCall, resolved, Step, Tools, withMethods } from "./sdk.js";

type Prompt = ModelCall["prompt"];

export class Excerpts {
  /**
   * Whether the excerpts of other chats have changed since the turn began, for example because one became unavailable.
   * If so, the stored receipt no longer describes what the model received.
   */
  hasChanged = false;
  /** The most recent window (the stored messages for a model call) that the server returned. */
  private window?: NextRequest;
  /**
   * Identifies which excerpts of other chats could not be loaded: `first` at the start of the turn, and `newest` for
   * the most recent model call.
   */
  private readonly lacks: { first?: string; newest?: string } = {};
  /**
   * The reasoning parts to omit from later model calls. Their signatures are no longer valid, because the excerpts of
   * other chats in the prompt have changed since the model produced the reasoning.
   */
  private readonly stale = new Set<string>();
  private readonly failed = new Set<string>();
  private hasFallback = false;
  private hasReferences = false;
  private hasBeenCalled = false;

  constructor(
    readonly others: Others,
    private readonly readWindow: (query: RequestOptions, tools?: Tools) => Promise<NextRequest>,
    private readonly warn: (message: string) => void,
  ) {}

  /**
   * Reads a window, and leaves its references to other chats unexpanded. Every read tells the server which excerpts
   * were unavailable at the start of the turn, so that the window's receipt records them.
   */
  readonly read = async (query: RequestOptions, tools?: Tools): Promise<NextRequest> => {
    const read = (lacks?: string) => this.readWindow({ ...query, lacks }, tools);
    const window = await (this.window ? read(this.lacks.first) : this.readFirst(read));
    this.window = window;
    this.hasFallback ||= Boolean(window.fallback);
    this.hasReferences ||= referencesIn(window.request.messages, this.hasFallback).length > 0;
    return window;
  };

  private async readFirst(read: (lacks?: string) => Promise<NextRequest>): Promise<NextRequest> {
    const { window, lacks } = await this.others.read(read, this.failed);
    this.lacks.first = this.lacks.newest = lacks;
    return window;
  }

  /**
   * Returns the result of the application's `prepareStep`. If the option `others` is set, wraps the step's model so
   * that references to other chats are replaced with their excerpts.
   */
  async prepare(step: Step, own?: { model?: Step["model"] }): Promise<object | undefined> {
    return this.others.isGiven
      ? { ...own, model: this.wrap(await resolved(own?.model ?? step.model, step.model)) }
      : own;
  }

  /**
   * Wraps a model so that references to other chats in its prompt are replaced with their excerpts. `isPlain` returns
   * whether a fallback step has rewritten tool results as plain text.
   */
  wrap(model: Model, isPlain = () => false): Model {
    if (!this.others.isGiven) return model;
    const expanding = (method: "doStream" | "doGenerate") => async (call: ModelCall) => {
      const prompt = await this.expand(call.prompt, isPlain());
      const result = await model[method]({ ...call, prompt });
      // Remove the provider's raw request from the result if the request contains excerpts of other chats, because the
      // SDK would keep that request in the step's result.
      return prompt === call.prompt ? result : { ...result, request: undefined };
    };
    return withMethods(model, { doStream: expanding("doStream"), doGenerate: expanding("doGenerate") });
  }

  /**
   * Warns if the model received a reference to other chats instead of the excerpts. This happens if the application
   * omits the option `others`, or overrides the `prepareStep` that `turn` returns.
   */
  check({ type, output }: Chunk): void {
    this.hasReferences ||= referenceOf(output) !== undefined;
    if (type !== "start-step" || !this.hasReferences || this.hasBeenCalled) return;
    const remedy = this.others.isGiven ? "Give your `prepareStep` to `turn`" : "Pass the option `others`";
    this.warn(`${UNEXPANDED} ${remedy}.`);
  }

  private async expand(prompt: Prompt, isPlain: boolean): Promise<Prompt> {
    this.hasBeenCalled = true;
    const { messages, lacks } = await this.others.expand(prompt, isPlain || this.hasFallback, this.failed);
    if (lacks !== this.lacks.newest) {
      this.hasChanged = true;
      this.lacks.newest = lacks;
      if (this.window?.binds_reasoning) for (const part of prompt.flatMap(reasoningOf)) this.stale.add(keyOf(part));
    }
    return this.stale.size === 0 ? messages : messages.flatMap((message) => this.withoutStale(message));
  }

  private withoutStale(message: Prompt[number]): Prompt {
    if (message.role !== "assistant") return [message];
    const content = message.content.filter((part) => part.type !== "reasoning" || !this.stale.has(keyOf(part)));
    return content.length > 0 ? [{ ...message, content }] : [];
  }
}

function reasoningOf({ role, content }: Prompt[number]): object[] {
  return role === "assistant" ? content.filter(({ type }) => type === "reasoning") : [];
}

/** Identifies a reasoning part by its text and signature, because the SDK creates new objects for each model call. */
function keyOf({ text, providerOptions }: any): string {
  return JSON.stringify([text, providerOptions]);
}
