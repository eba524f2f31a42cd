// Keeps a view current. Every view reads through this loop, so all of them rest while the page is hidden, catch up when
// it is shown, and say when the server fails.
//
// A browser has six connections for all its tabs of one server. So a tab has at most one stream, and none while hidden.

import { RequestError, unreachable } from "./client.js";
import { h, say } from "./dom.js";
import { time } from "./format.js";

/** A server that is silent for this long is reported. */
const SILENCE_MS_MAX = 5_000;

/**
 * Runs `work(round, alive)` now, and `everyMs` after each round, until `signal` is aborted. Returns the element that
 * reports a failed round, until one succeeds. `onProblem` gets the error too.
 *
 * Work that lasts calls `alive` whenever the server has sent something. The signal `round` is aborted when the page is
 * hidden or the server is silent. A stream must end then. A read should go on, since its server may only be slow.
 */
export function stayCurrent(signal, everyMs, work, onProblem = () => {}) {
  const notice = h("p", { class: "notice", role: "alert" });
  let seen = null;
  let isDenied = false;
  function report(error) {
    say(notice, seen === null ? error.message : `${error.message} This view was last current at ${time(seen)}.`);
    onProblem(error);
  }

  async function round() {
    const over = new AbortController();
    const round = AbortSignal.any([signal, over.signal]);
    let silence;
    const alive = () => {
      clearTimeout(silence);
      if (document.hidden) over.abort();
      if (!round.aborted) silence = setTimeout(() => (report(unreachable()), over.abort()), SILENCE_MS_MAX);
    };
    document.addEventListener("visibilitychange", alive, { signal: over.signal });
    alive();
    try {
      await work(round, alive);
      seen = new Date();
      say(notice, "");
    } catch (error) {
      if (error.name === "AbortError") return;
      if (!(error instanceof RequestError)) reportError(error);
      // Only another key can help, and that opens the view anew.
      isDenied = error.status === 401 || error.status === 403;
      report(error);
    } finally {
      clearTimeout(silence);
      over.abort();
    }
  }

  (async () => {
    while (!signal.aborted && !isDenied) {
      await round();
      do await pause(everyMs);
      while (document.hidden && !signal.aborted);
    }
  })();
  return notice;
}

/** Resolves after a time, or when the page is hidden or shown. */
function pause(milliseconds) {
  return new Promise((resolve) => {
    const end = () => {
      document.removeEventListener("visibilitychange", end);
      resolve();
    };
    document.addEventListener("visibilitychange", end);
    setTimeout(end, milliseconds);
  });
}
