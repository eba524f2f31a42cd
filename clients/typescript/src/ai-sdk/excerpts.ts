// Gives each model call of a turn the excerpts of other chats. They are expanded inside the model, so the SDK's steps,
// the stream and the log have only references.

import { Others, UNEXPANDED } from "../recall/other-chats.js";
import { referenceOf, referencesIn } from "../recall/references.js";
import type { NextRequest, RequestOptions } from "../types.js";
import { Chunk, Model, ModelCall, resolved, Step, Tools, withMethods } from "./sdk.js";

type Prompt = ModelCall["prompt"];

export class Excerpts {
  /** Whether a call has had other excerpts than the turn's receipt says. */
  hasChanged = false;
  /** The newest one. */
  private window?: NextRequest;
  /** What was missing when the turn began, and in the newest call. */
  private readonly lacks: { first?: string; newest?: string } = {};
  /** The reasoning that is bound to excerpts which have changed during the turn. */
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

  /** The window keeps its references. Its receipt covers what they lacked when the turn began. */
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

  /** Adds the expansion to the result of the application's `prepareStep`. */
  async prepare(step: Step, own?: { model?: Step["model"] }): Promise<object | undefined> {
    return this.others.isGiven
      ? { ...own, model: this.wrap(await resolved(own?.model ?? step.model, step.model)) }
      : own;
  }

  /** `isPlain` says whether the run's own results have become records. */
  wrap(model: Model, isPlain = () => false): Model {
    if (!this.others.isGiven) return model;
    const expanding = (method: "doStream" | "doGenerate") => async (call: ModelCall) => {
      const prompt = await this.expand(call.prompt, isPlain());
      const result = await model[method]({ ...call, prompt });
      // The SDK would keep the provider's request in its step.
      return prompt === call.prompt ? result : { ...result, request: undefined };
    };
    return withMethods(model, { doStream: expanding("doStream"), doGenerate: expanding("doGenerate") });
  }

  /** Notices a step that was sent a reference, because no model of ours was called. */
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

/** Each call has new objects. The signature is in the options. */
function keyOf({ text, providerOptions }: any): string {
  return JSON.stringify([text, providerOptions]);
}
