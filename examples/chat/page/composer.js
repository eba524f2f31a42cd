// The composer. Each chat has its own draft: a text, a photo, and the seq of the message that it `replaces` or `corrects`.

import { $, shrink } from "./view.js";

const drafts = new Map();
let opened;

const draftOf = (name) => drafts.get(name) ?? { text: "" };

export function openDraft(name) {
  opened = name;
  const { text, photo, replaces, corrects } = draftOf(name);
  $("text").value = text;
  $("editing").hidden = !replaces && !corrects;
  $("attach").disabled = Boolean(corrects);
  $("preview").hidden = !photo;
  if (photo) $("preview").firstChild.src = photo;
  $("text").focus();
}

export function compose(draft, name = opened) {
  drafts.set(name, draft);
  if (name === opened) openDraft(name);
}

/** A changed draft is a new message, and no longer the retry of a failed attempt. */
const changed = (fields, name = opened) => ({ ...draftOf(name), ...fields, attempt: undefined });

/** Enables the composer. If `send` fails, the draft returns to its chat, and a retry has the same `attempt`. */
export function onSend(send) {
  $("text").disabled = $("send").disabled = false;
  $("composer").onsubmit = async (event) => {
    event.preventDefault();
    const [name, draft] = [opened, draftOf(opened)];
    if ($("send").disabled || (!draft.text.trim() && !draft.photo)) return;
    draft.attempt ??= { key: crypto.randomUUID() };
    $("send").disabled = true;
    compose({ text: "" });
    try {
      await send(name, { ...draft, text: draft.text.trim() });
    } catch (error) {
      const typed = draftOf(name).text;
      compose(typed ? { ...draft, text: `${draft.text}\n${typed}`, attempt: undefined } : draft, name);
      throw error;
    } finally {
      $("send").disabled = false;
    }
  };
}

$("text").oninput = () => drafts.set(opened, changed({ text: $("text").value }));
$("text").onkeydown = (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  $("composer").requestSubmit();
};
$("file").onchange = async () => {
  const [name, file] = [opened, $("file").files[0]];
  $("file").value = "";
  compose(changed({ photo: await shrink(file) }, name), name);
};
$("attach").onclick = () => $("file").click();
$("preview").onclick = () => compose(changed({ photo: undefined }));
$("editing").onclick = () => compose({ text: "" });
