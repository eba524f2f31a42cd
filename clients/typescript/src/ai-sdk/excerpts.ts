// Replaces references to other chats with their excerpts, for each model call of a turn. This happens in a wrapper
// around the model, so the SDK's steps, the stream and the log contain only the references.

import { Others, UNEXPANDED } from "../recall/other-chats.js";
import { referenceOf, referencesIn } from "../recall/references.js";
import type { NextRequest, RequestOptions } from "../types.js";
import { Chunk, Model, ModelCall, resolved, Step, Tools, withMethods } from "./sdk.js";

type Prompt = ModelCall["prompt"];

export class Excerpts {
  /** Whether any model call received different excerpts than the turn's receipt records. */
  hasChanged = false;
  /** The window that was read last. */
  private window?: NextRequest;
  /** Identifies the excerpts that were unavailable when the turn began, and in the newest model call. */
  private readonly lacks: { first?: string; newest?: string } = {};
  /** The reasoning parts to omit, because their signatures cover excerpts that have changed during the turn. */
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
   * Reads a window without expanding its references. The receipt records the excerpts unavailable at the turn's start.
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

  /** Returns the result of the application's `prepareStep`, with its model wrapped to expand references. */
  async prepare(step: Step, own?: { model?: Step["model"] }): Promise<object | undefined> {
    return this.others.isGiven
      ? { ...own, model: this.wrap(await resolved(own?.model ?? step.model, step.model)) }
      : own;
  }

  /**
   * Wraps a model so that it expands references. `isPlain` returns whether a fallback has turned tool results into
   * text.
   */
  wrap(model: Model, isPlain = () => false): Model {
    if (!this.others.isGiven) return model;
    const expanding = (method: "doStream" | "doGenerate") => async (call: ModelCall) => {
      const prompt = await this.expand(call.prompt, isPlain());
      const result = await model[method]({ ...call, prompt });
      // Drop the provider's request from the result. It contains the excerpts, and the SDK would keep it in the step.
      return prompt === call.prompt ? result : { ...result, request: undefined };
    };
    return withMethods(model, { doStream: expanding("doStream"), doGenerate: expanding("doGenerate") });
  }

  /** Warns if the model received an unexpanded reference, which happens when the application bypasses the wrapper. */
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
