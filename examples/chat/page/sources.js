// Names the chats that a reply has looked at. Nothing stores them, so an erased chat is no longer named.

import { backend } from "./backend.js";
import { content } from "./view.js";

/** The links for each result of a search in the open chat. */
const known = new Map();

export const forgetSources = () => known.clear();

/** The links that are known for the searches among these events. `onLoad` is called when there are more. */
export function sourcesOf(fp, name, events, onLoad) {
  const results = events.filter(({ role }) => role === "tool").map((event) => content(event).text);
  for (const result of results.filter((each) => !known.has(each))) {
    known.set(result, []);
    void load(fp, name, result).then((links) => known.has(result) && known.set(result, links) && onLoad());
  }
  const links = results.flatMap((result) => known.get(result));
  return links.filter(({ chat }, at) => links.findIndex((other) => other.chat === chat) === at);
}

async function load(fp, name, result) {
  const hits = await backend(`/chats/${name}/sources`, { result });
  const links = hits.map(async ({ conversation, seq }) => {
    const { title = "Chat" } = (await fp.get(conversation)).metadata;
    return { chat: conversation, title, href: `#${conversation.split("/")[1]}/${seq}` };
  });
  // A chat may have been erased meanwhile.
  return (await Promise.allSettled(links)).flatMap(({ value }) => value ?? []);
}
