"use client";

import type { ReactNode } from "react";

/** Takes the place of a chat that cannot be loaded, as during an outage. */
export default function Unavailable({ retry }: { retry: () => void }): ReactNode {
  return (
    <main className="unavailable">
      <p role="alert">This chat cannot be loaded at the moment.</p>
      <button className="primary" onClick={() => retry()}>
        Try again
      </button>
    </main>
  );
}
