// Builds the page's elements.

import { markdown } from "./markdown.js";
import { reason } from "./reasons.js";

const PHOTO_PIXELS_MAX = 1024;

export const $ = (id) => document.getElementById(id);

export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children.filter(Boolean));
  return node;
}

/** Without `act`, it is disabled. */
export function button({ label, name, act, pressed }) {
  return element("button", { onclick: act || null, disabled: !act, ariaLabel: name, ariaPressed: pressed }, label);
}

export async function copy(text, { target }) {
  await navigator.clipboard.writeText(text);
  target.animate({ opacity: [0.2, 1] }, 600);
}

/** Whether it is a message, and not the call or the result of a search. */
export const isMessage = ({ role, parts }) =>
  role === "user" || (role === "assistant" && parts.some((part) => part.type === "text"));

/** What a page shows of an event. */
export function content({ role, parts, metadata }) {
  const text = parts.map((part) => (part.type === "text" ? part.text : "")).join("");
  const photo = parts.find((part) => part.type === "image_url")?.image_url.url;
  return { role, text, photo, problem: reason({ status: metadata?.interrupted, ...metadata?.reply }) };
}

/** The element for a message: the one on the page, if the message looks the same. An action is a button or a text. */
export function message(key, shown) {
  const { role, text, photo, problem, isOpen, sources = [], actions = [] } = shown;
  // A photo's link changes with the token, which is no reason to load it again.
  const look = JSON.stringify({ ...shown, photo: Boolean(photo) });
  const old = $(`message-${key}`);
  if (old?.look === look) return old;

  const copying = text && !isOpen && button({ label: "Copy", act: (click) => copy(text, click) });
  const buttons = actions.map((action) => (typeof action === "string" ? element("span", {}, action) : button(action)));
  const links = sources.map(({ title, href }) => element("a", { href, dir: "auto" }, title));
  return element(
    "article",
    { id: `message-${key}`, className: role, ariaBusy: Boolean(isOpen), look },
    photo && element("img", { src: photo, alt: "A photo" }),
    (text || isOpen) && element("div", { className: "text", dir: "auto" }, role === "user" ? text : markdown(text)),
    links.length > 0 && element("nav", { ariaLabel: "Sources" }, "Looked at:", ...links),
    element("footer", {}, problem && element("em", {}, problem), copying, ...buttons),
  );
}

/** Messages that have not changed stay in place, with their selection. The focus moves to the button that replaces its own. */
export function replaceMessages(nodes) {
  const list = $("messages");
  const focused = document.activeElement;
  const position = [...list.children].findIndex((child) => child.contains(focused));
  for (const old of [...list.children].filter((child) => !nodes.includes(child))) old.remove();
  nodes.forEach((node, at) => list.children[at] === node || list.insertBefore(node, list.children[at]));
  if (position < 0 || focused.isConnected) return;
  const buttons = [...(nodes[position]?.querySelectorAll("button:enabled") ?? [])];
  // At the first or last version, only the other arrow is enabled.
  const same = buttons.find(({ textContent }) => textContent === focused.textContent);
  (same ?? (focused.ariaLabel ? buttons.at(-1) : undefined) ?? $("text")).focus();
}

/** A photo as a data URL, no larger than models look at it. */
export async function shrink(file) {
  const image = await createImageBitmap(file);
  const scale = Math.min(1, PHOTO_PIXELS_MAX / Math.max(image.width, image.height));
  const canvas = element("canvas", { width: Math.ceil(image.width * scale), height: Math.ceil(image.height * scale) });
  const context = canvas.getContext("2d");
  // JPEG has no transparency.
  context.fillStyle = "white";
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.drawImage(image, 0, 0, canvas.width, canvas.height);
  return canvas.toDataURL("image/jpeg", 0.85);
}
