// Splits the snippet of a search result into pieces, so that a page can highlight the matches.

import type { Hit } from "./types.js";

/**
 * Splits a search hit's snippet into matching and other pieces of plain text. Use it instead of `slice`, which would
 * misplace the matches after an emoji.
 */
export function highlight({ snippet, matches }: Hit): { text: string; isMatch: boolean }[] {
  const characters = Array.from(snippet);
  const edges = [0, ...matches.flatMap(({ start, end }) => [start, end])];
  const pieces = edges.map((edge, at) => ({
    text: characters.slice(edge, edges[at + 1]).join(""),
    isMatch: at % 2 === 1,
  }));
  return pieces.filter(({ text }) => text !== "");
}
