// Prepares a search's snippet for a page.

import type { Hit } from "./types.js";

/** The snippet in pieces of plain text. Its offsets count code points, so `slice` would misplace them after an emoji. */
export function highlight({ snippet, matches }: Hit): { text: string; isMatch: boolean }[] {
  const characters = Array.from(snippet);
  const edges = [0, ...matches.flatMap(({ start, end }) => [start, end])];
  const pieces = edges.map((edge, at) => ({
    text: characters.slice(edge, edges[at + 1]).join(""),
    isMatch: at % 2 === 1,
  }));
  return pieces.filter(({ text }) => text !== "");
}
