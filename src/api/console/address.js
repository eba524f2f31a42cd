// The fragment of the URL, which holds the view, so that a reload, a link and the back button show the same. The server
// never sees it.
//
//   #/conversations?q=refund       #/conversations/ID/SEQ/TAB?word=latex       #/erasures/NUMBER       #/cluster

/** The address of the open view. */
let own;

/** The current `view` with its `params`, and the `id` of an erasure, or the `id`, `seq` and `tab` of a conversation. */
export function readAddress() {
  own = location.hash;
  const [path] = own.split("?");
  const params = Object.fromEntries(new URLSearchParams(own.slice(path.length)));
  const [, view, id, seq, tab] = path.split("/");
  if (view === "erasures" && /^\d+$/.test(id)) return { view, id };
  if (view === "cluster") return { view };
  const list = { view: "conversations", params };
  try {
    return view === list.view && id ? { view, id: decodeURIComponent(id), seq: Number(seq) || 0, tab, params } : list;
  } catch {
    return list;
  }
}

/** The address of a conversation, or without `id` of their list. Parameters that are `null` or undefined are left out. */
export function addressOf({ id, seq = 0, tab = "log", params = {} }) {
  const within = tab === "log" ? (seq > 0 ? `/${seq}` : "") : `/${seq}/${tab}`;
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => (value ?? null) !== null));
  return `#/conversations${id ? `/${encodeURIComponent(id)}${within}` : ""}${query.size > 0 ? `?${query}` : ""}`;
}

/** Records what the open view shows now. That adds no entry to the browser's history, and draws nothing. */
export function keepAddress(place) {
  // The user has followed a link, and its view is about to open.
  if (location.hash !== own) return;
  history.replaceState(null, "", addressOf(place));
  own = location.hash;
}
