// Says when a tab looks at its chat again: after its own requests, when the user returns to it, and regularly while it
// is visible.

/** Keeps a request that fails immediately from being repeated without a pause. */
const PAUSE_MIN_MS = 250;
/** A longer timer would fire immediately. */
const TIMER_MAX_MS = 2 ** 31 - 1;

export class Alarm {
  private hasRung = false;
  private wake?: () => void;
  private wokeAt = 0;

  readonly ring = (): void => {
    this.hasRung = true;
    this.wake?.();
  };

  listen(signal: AbortSignal): void {
    // React Native has no such events.
    for (const type of ["visibilitychange", "focus", "online"])
      globalThis.addEventListener?.(type, this.ring, { signal });
    signal.addEventListener("abort", this.ring);
  }

  /** `isUrgent` makes a hidden tab look too. */
  async wait(pollMs: number, isUrgent: boolean): Promise<void> {
    await pause(this.wokeAt + PAUSE_MIN_MS - Date.now());
    while (!this.hasRung) {
      await new Promise<void>((resolve) => {
        const timer = setTimeout(resolve, Math.min(pollMs, TIMER_MAX_MS));
        this.wake = () => {
          clearTimeout(timer);
          resolve();
        };
      });
      if (isUrgent || !globalThis.document?.hidden) break;
    }
    this.hasRung = false;
    this.wokeAt = Date.now();
  }
}

export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, Math.max(0, ms)));
}
