import { useEffect, useState } from "react";

import type { Listed } from "./chats";

const RECONNECT_MS = 3_000;

/** Keeps the list of chats up to date while the tab is visible. `rendered` is the list that came with the page. */
export function useLiveChats(rendered: Listed[]): Listed[] {
  const [live, setLive] = useState<Listed[]>();
  useEffect(() => {
    let source: EventSource | undefined;
    function connectIfVisible(): void {
      if (document.hidden) return source?.close();
      if (source && source.readyState !== EventSource.CLOSED) return;
      source = new EventSource("/api/chats");
      source.onmessage = ({ data }) => setLive(JSON.parse(data));
    }
    connectIfVisible();
    document.addEventListener("visibilitychange", connectIfVisible);
    // An `EventSource` gives up after an error response, such as a proxy's during a deployment.
    const timer = setInterval(connectIfVisible, RECONNECT_MS);
    return () => {
      clearInterval(timer);
      document.removeEventListener("visibilitychange", connectIfVisible);
      source?.close();
    };
  }, []);
  return live ?? rendered;
}
