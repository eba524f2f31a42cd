// Chooses the view by the address.
//
// Reading order: this file, `address`, a view (`browser`, `conversation`, `cluster`), `current` for how it is updated,
// `client` for requests, `dom` for elements.

import * as access from "./access.js";
import { readAddress } from "./address.js";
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
  const address = readAddress();
  const { view, id, params } = address;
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
  else if (id === undefined) showBrowser(root, leaving.signal, params);
  else showConversation(root, leaving.signal, address);
  // After a link was followed, the keyboard focus moves to the new view.
  if (event?.type === "hashchange") main.focus({ preventScroll: true });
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
