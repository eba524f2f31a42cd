// The versions of a message: stepping through them, and switching the conversation to one.

import { switchTo } from "./client.js";
import { h, problem } from "./dom.js";
import { count } from "./format.js";

/** Tells which message an event is a copy of, and steps through its versions. `view` shows the branch through a seq. */
export function versionsOf({ seq, versions, copy_of }, view) {
  if (!versions && !copy_of) return null;
  const at = versions?.indexOf(seq);
  const step = (by, label, sign) =>
    h(
      "button",
      { type: "button", "aria-label": label, disabled: !versions[at + by], onclick: () => view(versions[at + by]) },
      sign,
    );
  return h(
    "p",
    { class: "about muted versions" },
    versions &&
      h(
        "span",
        {},
        step(-1, "Previous version", "‹"),
        `version ${at + 1} of ${versions.length}`,
        step(1, "Next version", "›"),
      ),
    copy_of && h("span", { class: "chip" }, `copy of #${count(copy_of)}`),
  );
}

/** Names the branch that is shown, and offers to switch to it. `leave` returns to the whole log. */
export function branchBar(id, seq, leave) {
  const said = h("p", {}, `Branch through #${count(seq)}`);
  const change = () => switchTo(id, seq).then(leave, (error) => said.replaceChildren(problem(error)));
  return h(
    "div",
    { class: "toolbar branch" },
    said,
    h("button", { type: "button", onclick: change }, "Switch to this branch"),
    h("button", { type: "button", onclick: leave }, "Whole log"),
  );
}
