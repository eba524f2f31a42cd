// Searches the user's chats while they type.

import { useEffect, useState } from "react";

import type { Listed } from "./chats";

const TYPING_PAUSE_MS = 200;

export interface Search {
  query: string;
  setQuery(query: string): void;
  /** The chats to list: all of them without a query, and the last results while a search runs. */
  chats: Listed[];
  /** Says why no chat is listed. */
  notice?: string;
}

/** The search runs again whenever `all` changes, so that its results follow a rename or an erasure. */
export function useSearch(all: Listed[]): Search {
  const [query, setQuery] = useState("");
  const [found, setFound] = useState<Pick<Search, "chats" | "notice">>();
  const q = query.trim();
  useEffect(() => {
    if (q === "") return setFound(undefined);
    const outdated = new AbortController();
    const timer = setTimeout(async () => {
      const chats = await search(q, outdated.signal).catch(() => undefined);
      if (outdated.signal.aborted) return;
      if (chats === undefined) setFound({ chats: [], notice: "The search has failed. Please try again." });
      else setFound({ chats, notice: chats.length === 0 ? "No chat matches." : undefined });
    }, TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      outdated.abort();
    };
  }, [q, all]);
  return { query, setQuery, chats: all, ...found };
}

async function search(q: string, signal: AbortSignal): Promise<Listed[]> {
  const response = await fetch(`/api/search?${new URLSearchParams({ q })}`, { signal });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}
