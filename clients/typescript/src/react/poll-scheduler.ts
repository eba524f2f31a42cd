// Says when a tab polls: after its own requests, when the user returns to it, and regularly while it is visible. The
// longer nothing happens, the less often it polls.

/** Keeps a request that fails immediately from being repeated without a pause. */
const PAUSE_MIN_MS = 250;
/** A longer timer would fire immediately. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** The interval is an eighth of the time for which the tab has rested, within these bounds. */
const POLL_MIN_MS = 2_000;
const POLL_MAX_MS = 15_000;
const IDLE_TIME_DIVISOR = 8;

export class PollScheduler {
  /** Whether a ring has ended the last wait. */
  hasWoken = false;
  private isPollRequested = false;
  private wake?: () => void;
  private wokeAt = Date.now();
  /** When the user or the chat last did something. */
  private activeAt = Date.now();

  constructor(private readonly interruptPoll: () => void) {}

  get pollMs(): number {
    return Math.min(Math.max(POLL_MIN_MS, (Date.now() - this.activeAt) / IDLE_TIME_DIVISOR), POLL_MAX_MS);
  }

  readonly requestPoll = (): void => {
    this.isPollRequested = true;
    this.recordActivity();
    this.interruptPoll();
    this.wake?.();
  };

  recordActivity(): void {
    this.activeAt = Date.now();
  }

  listen(signal: AbortSignal): void {
    const on = (types: string[], listener: () => void) => {
      // React Native has no such events.
      for (const type of types) globalThis.addEventListener?.(type, listener, { signal });
    };
    on(["visibilitychange", "focus", "online"], this.requestPoll);
    // Only the focused window lets a poll wait.
    on(["blur"], this.interruptPoll);
    // A user who begins to type after a rest must not write to a stale page.
    on(["keydown", "pointerdown"], () => (this.pollMs > POLL_MIN_MS ? this.requestPoll() : this.recordActivity()));
    signal.addEventListener("abort", this.requestPoll);
  }

  /** Waits for a ring, or until `intervalMs` after the last wait. A hidden tab waits on, unless it `isUrgent`. */
  async wait(intervalMs: number, isUrgent: boolean): Promise<void> {
    await pause(this.wokeAt + PAUSE_MIN_MS - Date.now());
    if (!this.isPollRequested) await this.sleep(this.wokeAt + intervalMs - Date.now());
    while (!this.isPollRequested && !isUrgent && globalThis.document?.hidden) await this.sleep(Infinity);
    this.hasWoken = this.isPollRequested;
    this.isPollRequested = false;
    this.wokeAt = Date.now();
  }

  private sleep(ms: number): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, Math.min(Math.max(0, ms), TIMER_MAX_MS));
      this.wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}

export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, Math.max(0, ms)));
}
