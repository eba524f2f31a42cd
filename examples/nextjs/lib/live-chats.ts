// Keeps the list of chats up to date. A browser has only six HTTP/1.1 connections to a host, and each window needs one
// for its reply. So one visible window holds the stream of lists, and passes each list on to the others.

import { useEffect, useState } from "react";

import type { Listed } from "./chats";

const RECONNECT_MS = 3_000;

/** `rendered` is the list that came with the page. */
export function useLiveChats(user: string, rendered: Listed[]): Listed[] {
  const [live, setLive] = useState<Listed[]>();
  useEffect(() => {
    const name = `chats of ${user}`;
    const windows = new BroadcastChannel(name);
    let visible = new AbortController();
    /** The newest list, while this window holds the stream. */
    let streamed: Listed[] | undefined;

    function share(chats: Listed[]): void {
      streamed = chats;
      setLive(chats);
      windows.postMessage(chats);
    }

    function offerToStream(): void {
      visible.abort();
      streamed = undefined;
      if (document.hidden) return;
      const { signal } = (visible = new AbortController());
      const hold = () => streamChats(signal, share);
      // Locks need HTTPS or localhost. Elsewhere, each window holds its own stream.
      (navigator.locks?.request(name, { signal }, hold) ?? hold()).catch(() => {});
      windows.postMessage("resend");
    }

    windows.onmessage = ({ data }: MessageEvent<Listed[] | "resend">) => {
      if (data !== "resend") setLive(data);
      else if (streamed) windows.postMessage(streamed);
    };
    offerToStream();
    document.addEventListener("visibilitychange", offerToStream);
    return () => {
      document.removeEventListener("visibilitychange", offerToStream);
      visible.abort();
      windows.close();
    };
  }, [user]);
  return live ?? rendered;
}

async function streamChats(signal: AbortSignal, onChats: (chats: Listed[]) => void): Promise<void> {
  if (signal.aborted) return;
  let source: EventSource | undefined;
  function connect(): void {
    if (source && source.readyState !== EventSource.CLOSED) return;
    source = new EventSource("/api/chats");
    source.onmessage = ({ data }) => onChats(JSON.parse(data));
  }
  connect();
  // An `EventSource` gives up after an error response, such as a proxy's during a deployment.
  const timer = setInterval(connect, RECONNECT_MS);
  await new Promise((resolve) => signal.addEventListener("abort", resolve));
  clearInterval(timer);
  source?.close();
}
