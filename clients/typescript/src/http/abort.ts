// Lets a caller stop waiting for a call, such as one that keeps retrying during an outage.

/** Waits for `work`, but rejects with the signal's reason as soon as the signal is aborted. Does not cancel `work`. */
export function unlessAborted<T>(work: Promise<T>, signal?: AbortSignal | null): Promise<T> {
  if (!signal) return work;
  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    work.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}
