// The list of chats, and the results of a search.

import { highlight } from "fastpaca";

import { $, element } from "./view.js";

let newest = 0;

export async function listChats(fp, user) {
  const request = ++newest;
  const q = $("search").value.trim();
  const nodes = await (q ? results(fp, user, q) : recent(fp, user));
  // An earlier request may take longer than a later one.
  if (request === newest) $("chats").replaceChildren(...nodes);
}

async function recent(fp, user) {
  const links = async (metadata, not_metadata) => {
    const chats = fp.conversations({ order: "updated", metadata: { user, ...metadata }, not_metadata, limit: 100 });
    return Array.fromAsync(chats, link);
  };
  if ($("archived").checked) return [note("Archived"), ...(await links({ archived: true }))];
  const [pinned, others] = await Promise.all([
    links({ pinned: true }, { archived: true }),
    links({}, { archived: true, pinned: true }),
  ]);
  return pinned.length > 0 ? [note("Pinned"), ...pinned, note("Recent"), ...others] : others;
}

async function results(fp, user, q) {
  const { conversations, trimmed } = await fp.search(q, { metadata: { user } });
  // All visible metadata is searched, so a few digits also match a share link's secret.
  const found = conversations.filter(({ hit }) => hit?.seq || hit?.key === "title");
  const summary = found.length > 0 ? "Results" : "Nothing found";
  return [note(trimmed ? `${summary}. Old messages were not searched.` : summary), ...found.map(link)];
}

const note = (text) => element("p", {}, text);

function link({ id, metadata, hit }) {
  const name = id.split("/")[1];
  const marked = hit && highlight(hit).map(({ text, isMatch }) => (isMatch ? element("mark", {}, text) : text));
  const isOpen = location.hash.split("/")[0] === `#${name}`;
  return element(
    "a",
    { href: hit?.seq ? `#${name}/${hit.seq}` : `#${name}`, dir: "auto", ariaCurrent: isOpen ? "page" : null },
    ...(hit?.key === "title" ? marked : [metadata.title, hit?.seq && element("small", {}, ...marked)]),
  );
}
