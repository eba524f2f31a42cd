// Decides when a tab polls: after its own requests, when the user returns to it, and regularly while it is visible. The
// longer nothing happens, the less often it polls.

/** The shortest time between two polls. It prevents a busy loop when requests fail immediately. */
const PAUSE_MIN_MS = 250;
/** The longest delay that `setTimeout` supports. A longer timer would fire immediately. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** The bounds of the default poll interval, which is an eighth of the time since the last user input or chat change. */
const POLL_MIN_MS = 2_000;
const POLL_MAX_MS = 15_000;
const IDLE_TIME_DIVISOR = 8;

export class PollScheduler {
  /** Whether the last wait was ended by `requestPoll`, rather than by its timer. */
  hasWoken = false;
  private isPollRequested = false;
  private wake?: () => void;
  private wokeAt = Date.now();
  /** When the user last interacted with the page, the chat last changed, or `requestPoll` was last called. */
  private activeAt = Date.now();

  constructor(private readonly interruptPoll: () => void) {}

  get pollMs(): number {
    return Math.min(Math.max(POLL_MIN_MS, (Date.now() - this.activeAt) / IDLE_TIME_DIVISOR), POLL_MAX_MS);
  }

  /** Ends the current wait, or the next one, so that the tab polls as soon as possible. */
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
      // Add the listeners only if `addEventListener` exists. React Native does not provide it.
      for (const type of types) globalThis.addEventListener?.(type, listener, { signal });
    };
    on(["visibilitychange", "focus", "online"], this.requestPoll);
    // End any long poll on blur, because only the focused window may keep one open.
    on(["blur"], this.interruptPoll);
    // Poll when the user types or clicks after a long pause, so that the page is current before a message is sent.
    on(["keydown", "pointerdown"], () => (this.pollMs > POLL_MIN_MS ? this.requestPoll() : this.recordActivity()));
    signal.addEventListener("abort", this.requestPoll);
  }

  /**
   * Waits until `requestPoll` is called, or until `intervalMs` have passed since the previous wait ended. A hidden tab
   * keeps waiting after the interval, unless `isUrgent` is set.
   */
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
