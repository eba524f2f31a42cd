// The API key. It is in memory, or in the session storage of this tab if the user asks for that, and never in
// a URL, a cookie or local storage.

const STORED = "fastpaca-key";
const dialog = document.getElementById("key-dialog");
const reason = document.getElementById("key-reason");
const input = document.getElementById("key-input");
const keep = document.getElementById("key-keep");
const button = document.getElementById("key-button");

let key = sessionStorage.getItem(STORED);

/** The header with the API key; none without a key. */
export function authorization() {
  return key === null ? {} : { authorization: `Bearer ${key}` };
}

/** Asks for a key, because the server rejected a request without one or with the present one. */
export function demand() {
  const wasRejected = key !== null;
  ask(wasRejected ? "The server rejected this key." : "This server requires an API key.");
}

function ask(why) {
  reason.textContent = why;
  if (!dialog.open) dialog.showModal();
  input.focus();
}

function use(next) {
  key = next;
  if (key !== null && keep.checked) sessionStorage.setItem(STORED, key);
  else sessionStorage.removeItem(STORED);
  input.value = "";
  button.textContent = key === null ? "API key" : "API key: set";
  dialog.close();
  dispatchEvent(new Event("keychange"));
}

/** Sets the dialog up. When the key changes, the window gets a `keychange` event. */
export function start() {
  keep.checked = key !== null;
  button.textContent = key === null ? "API key" : "API key: set";
  button.addEventListener("click", () => ask(""));
  document.getElementById("key-form").addEventListener("submit", (event) => {
    event.preventDefault();
    const given = input.value.trim();
    // Headers contain only visible ASCII, so anything else cannot be a key.
    if (/^[\x21-\x7e]+$/.test(given)) use(given);
    else reason.textContent = "A key has visible ASCII characters only.";
  });
  document.getElementById("key-forget").addEventListener("click", () => use(null));
  document.getElementById("key-cancel").addEventListener("click", () => dialog.close());
}
