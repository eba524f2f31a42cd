// Rejects unknown options where ignoring one could show another user's chat, as with a misspelt `owned_by`.

/** Throws a `TypeError` if `options` has a name that is not in `known`. */
export function rejectUnknown(options: object, known: readonly string[]): void {
  const name = Object.keys(options).find((name) => !known.includes(name));
  if (name === undefined) return;
  const letters = (text: string) => text.replaceAll("_", "").toLowerCase();
  const meant = known.find((each) => letters(each) === letters(name));
  throw new TypeError(`unknown option \`${name}\`${meant ? `: did you mean \`${meant}\`?` : ""}`);
}
