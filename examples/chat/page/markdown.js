// Renders a model's Markdown. A prompt injection may have written it, so it must not run script or load anything.

import "/dompurify/purify.min.js";
import { marked } from "/marked/marked.esm.js";

const ALLOWED_TAGS =
  "a blockquote br code del em h1 h2 h3 h4 h5 h6 hr input li ol p pre strong table tbody td th thead tr ul".split(" ");
const ALLOWED_ATTR = ["align", "checked", "disabled", "href", "start", "type"];

marked.use({
  breaks: true,
  // HTML is shown as text.
  tokenizer: { html() {}, tag() {} },
  // The address of an image could carry the chat's secrets, so it loads only after a click.
  walkTokens(token) {
    if (token.type === "image")
      Object.assign(token, { type: "link", tokens: [{ type: "text", text: token.text || "Image" }] });
  },
});

export function markdown(text) {
  const fragment = DOMPurify.sanitize(marked.parse(text), { ALLOWED_TAGS, ALLOWED_ATTR, RETURN_DOM_FRAGMENT: true });
  for (const link of fragment.querySelectorAll("a"))
    Object.assign(link, { target: "_blank", rel: "noreferrer", title: link.href });
  return fragment;
}
