// Provides one interface for reading and closing an SDK's stream, whether a `ReadableStream` or an async iterable.

export type Stream<T> = AsyncIterable<T> | ReadableStream<T>;

export interface Reader<T> {
  next(): Promise<IteratorResult<T, unknown>>;
  close(): void;
}

export function readerOf<T>(stream: Stream<T>): Reader<T> {
  if ("getReader" in stream) {
    const reader = stream.getReader();
    return {
      next: () => reader.read() as Promise<IteratorResult<T>>,
      close: () => void reader.cancel().catch(() => {}),
    };
  }
  if (!(Symbol.asyncIterator in stream))
    throw new TypeError("a reply needs a stream: call the model with `stream: true`");
  const iterator = stream[Symbol.asyncIterator]();
  const close = () => {
    // Abort the stream's controller, which the SDKs of OpenAI and Anthropic expose. A generator's `return` alone would
    // take effect only after the next chunk.
    (stream as { controller?: AbortController }).controller?.abort?.();
    Promise.resolve(iterator.return?.()).catch(() => {});
  };
  return { next: () => iterator.next(), close };
}

export function readable<T>(items: Pick<Reader<T>, "next">, cancel?: () => void): ReadableStream<T> {
  return new ReadableStream({
    async pull(out) {
      const step = await items.next();
      if (step.done) out.close();
      else out.enqueue(step.value);
    },
    cancel,
  });
}
