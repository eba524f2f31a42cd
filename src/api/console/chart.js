// Draws the input of model calls as bars. A figure that is not known gets a pattern or a question mark, never a height.

import { h } from "./dom.js";
import { count } from "./format.js";

const INPUTS = {
  cached: "from the cache",
  billed: "not from the cache",
  unsplit: "billed, cached share unknown",
  estimated: "estimate",
};
export const MARKS = {
  cut: "cut",
  summary: "summary",
  fallback: "fallback",
  setup: "other model, instructions or tools",
  steps: "several steps",
};

/** Such as `2,000 tokens, 1,920 cached`. */
export function figures({ billed, cached, estimated = null }) {
  if (billed === null) return estimated === null ? "unknown input" : `${count(estimated)} tokens (estimate)`;
  return `${count(billed)} tokens, ${cached === null ? "cached share unknown" : `${count(cached)} cached`}`;
}

/**
 * Each bar has `billed`, `cached` and perhaps `estimated` tokens, a `label`, the `name` for the axis, and `marks`. With
 * `choose`, the bars are buttons that share one stop of the Tab key, and the arrow keys move between them.
 * Returns `null` if no bar has a height.
 */
export function chart(caption, bars, choose) {
  const most = Math.max(0, ...bars.map(inputOf));
  if (most === 0) return null;
  const top = roundedUp(most);
  const highest = bars.some(({ billed }) => billed === most) ? count(most) : `≈${count(most)}`;
  const drawn = bars.map((bar, at) => {
    const common = { class: "call", title: bar.label, "aria-label": bar.label };
    const content = [
      h(
        "span",
        { class: "column" },
        isOpen(bar) && "?",
        piecesOf(bar).map((it) => piece(it, top)),
      ),
      bar.marks &&
        h(
          "span",
          { class: "marks" },
          bar.marks.map((mark) => h("span", { "data-mark": mark })),
        ),
    ];
    if (!choose) return h("span", { ...common, role: "img" }, content);
    const onkeydown = (event) => {
      const next = drawn[{ ArrowLeft: at - 1, ArrowRight: at + 1, Home: 0, End: bars.length - 1 }[event.key]];
      if (!next) return;
      event.preventDefault();
      next.focus();
      next.click();
    };
    return h("button", { ...common, type: "button", onclick: () => choose(at), onkeydown }, content);
  });
  const press = (chosen) =>
    drawn.forEach((button, at) => {
      button.setAttribute("aria-pressed", String(at === chosen));
      button.tabIndex = at === Math.max(0, chosen) ? 0 : -1;
    });

  const key = (props, name) => h("li", {}, h("span", props), ` ${name}`);
  const kinds = new Set(bars.flatMap(piecesOf).map(([kind]) => kind));
  const marks = new Set(bars.flatMap((bar) => bar.marks ?? []));
  const labels = (kind, texts) =>
    h(
      "div",
      { class: kind, "aria-hidden": "true" },
      texts.map((text) => h("span", {}, text)),
    );
  const ends = labels("ends", bars.length > 1 ? [bars[0].name, bars.at(-1).name] : [bars[0].name]);
  const plot = h("div", { class: "plot" }, h("div", { class: "calls" }, drawn), ends);
  plot.style.setProperty("--bars", bars.length);
  const element = h(
    "figure",
    {},
    h("figcaption", {}, caption, ` The highest known is ${highest} tokens.`),
    h("div", { class: "chart" }, labels("axis", [top, top / 2, 0].map(count)), plot),
    h(
      "ul",
      { class: "keys" },
      [...kinds].map((kind) => key({ class: "swatch", "data-input": kind }, INPUTS[kind])),
      bars.some(isOpen) && h("li", {}, "? not all recorded"),
      [...marks].map((mark) => key({ "data-mark": mark }, MARKS[mark])),
    ),
  );
  return { element, press };
}

function inputOf({ billed, estimated = null }) {
  return billed ?? estimated;
}

function isOpen(bar) {
  return inputOf(bar) === null || bar.mayBeHigher === true;
}

/** Pairs of a kind and its tokens, from the top down. */
function piecesOf({ billed, cached, estimated = null }) {
  if (billed === null) return estimated === null ? [] : [["estimated", estimated]];
  if (cached === null) return [["unsplit", billed]];
  return [
    ["billed", Math.max(0, billed - cached)],
    ["cached", Math.min(billed, cached)],
  ];
}

function piece([kind, tokens], top) {
  const element = h("span", { "data-input": kind });
  element.style.blockSize = `${(100 * tokens) / top}%`;
  return element;
}

/** The end of the axis: an even number of round units, so that its middle is round too. */
function roundedUp(tokens) {
  const unit = 2 * 10 ** Math.max(0, Math.floor(Math.log10(Math.max(1, tokens) / 3)));
  return Math.max(1, Math.ceil(tokens / unit)) * unit;
}
