// Builds elements. Text only ever becomes text nodes, because what is shown was written by strangers.

const SVG = "http://www.w3.org/2000/svg";

/**
 * An element. `props` has listeners (`onclick`), booleans, properties without an attribute, and attributes.
 */
export function h(tag, props = {}, ...children) {
  return fill(document.createElement(tag), props, children);
}

/** An SVG element. */
export function svg(tag, props = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), props, children);
}

function fill(element, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") element.addEventListener(name.slice(2), value);
    else if (name === "value" || name === "checked") element[name] = value;
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Writes text only if it differs, so that screen readers read aloud only what has changed. */
export function say(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** A label above its field. */
export function field(label, input) {
  return h("label", { class: "field" }, h("span", {}, label), input);
}

/** An error message for the user. */
export function problem(error) {
  return h("p", { class: "problem", role: "alert" }, error.message);
}
