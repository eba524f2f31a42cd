// Chooses the view by the fragment of the URL, which the server never sees.
//
// Reading order: this file, a view (`browser`, `conversation`, `cluster`), `client` for requests, `dom` for
// elements.

import * as access from "./access.js";
import { showBrowser } from "./browser.js";
import { showCluster } from "./cluster.js";
import { showConversation } from "./conversation.js";
import { h } from "./dom.js";
import { showErasure } from "./erase.js";
import * as theme from "./theme.js";

const main = document.getElementById("main");
let leaving = new AbortController();

function show(event) {
  // Requests of the previous view are no longer needed.
  leaving.abort();
  leaving = new AbortController();
  const [view, id, seq, tab] = route();
  for (const link of document.querySelectorAll("nav a")) {
    if (link.dataset.view === view) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const root = h("div", { class: "view" });
  main.replaceChildren(root);
  const title = view === "erasures" ? `Erasure ${id}` : (id ?? (view === "cluster" ? "Cluster" : "Conversations"));
  document.title = `${title} · Fastpaca`;
  if (view === "cluster") showCluster(root, leaving.signal);
  else if (view === "erasures") showErasure(root, leaving.signal, id);
  else if (id === undefined) showBrowser(root, leaving.signal);
  else showConversation(root, leaving.signal, id, seq, tab);
  // After a link was followed, the keyboard focus moves to the new view.
  if (event?.type === "hashchange") main.focus({ preventScroll: true });
}

/** The name of the view, and the number of an erasure, or the id of a conversation, a seq in it and a tab. */
function route() {
  const [, view, id, seq, tab] = location.hash.split("/");
  if (view === "erasures" && /^\d+$/.test(id)) return [view, id];
  if (view === "cluster") return [view];
  if (view !== "conversations") return ["conversations"];
  try {
    return id ? [view, decodeURIComponent(id), Number(seq), tab] : [view];
  } catch {
    return [view];
  }
}

theme.start();
access.start();
document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
addEventListener("hashchange", show);
addEventListener("keychange", show);
show();
