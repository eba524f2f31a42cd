// Builds the page's elements. Nothing here knows Fastpaca, and no text is ever parsed as HTML.

const PHOTO_PIXELS_MAX = 1024;
const STATUS = {
  no_reply: "No reply. If the model failed, the backend's log says why.",
  stopped: "Stopped",
  failed: "The model failed. The backend's log says why.",
  abandoned: "Interrupted: the backend went away.",
  too_large: "Cut off: the reply was too long.",
};

export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children.filter(Boolean));
  return node;
}

/** The element for a message: the one on the page, if the message looks the same. */
export function message(key, shown) {
  const { role, text, photo, status, isOpen, actions = [] } = shown;
  const look = JSON.stringify({ ...shown, photo: Boolean(photo) });
  const old = document.getElementById(`message-${key}`);
  if (old?.look === look) return old;

  const buttons = actions.filter(({ act, pressed }) => act || pressed).map(({ label, act, pressed }) =>
    element("button", { onclick: act || null, disabled: !act, ariaPressed: pressed }, label));
  return element("article", { id: `message-${key}`, className: role, ariaBusy: Boolean(isOpen), look },
    photo && element("img", { src: photo, alt: "A photo" }),
    (text || isOpen) && element("div", { className: "text", dir: "auto" }, ...(role === "user" ? [text] : markdown(text))),
    element("footer", {}, status && element("em", { className: status }, STATUS[status]), ...buttons));
}

/** Code blocks, inline code and bold text. */
function markdown(text) {
  const inline = (prose) => prose.split(/(`[^`\n]+`|\*\*[^*\n]+\*\*)/).map((piece, at) => {
    if (at % 2 === 0) return piece;
    return piece[0] === "`" ? element("code", {}, piece.slice(1, -1)) : element("strong", {}, piece.slice(2, -2));
  });
  return text.split(/\n*^```.*\n*/m).flatMap((block, at) => (at % 2 ? element("pre", {}, block) : inline(block)));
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
