// Rejects unknown options where ignoring one could show another user's chat, as with a misspelt `owned_by`.

/** Throws a `TypeError` if `options` has a name that is not in `known`. */
export function rejectUnknown(options: object, known: readonly string[]): void {
  const name = Object.keys(options).find((name) => !known.includes(name));
  if (name === undefined) return;
  const meant = known.find((each) => letters(each) === letters(name));
  throw new TypeError(`unknown option \`${name}\`${meant ? `: did you mean \`${meant}\`?` : ""}`);
}

/** The names that narrow a request, or make it conditional. The server has the same list. */
const NARROWING = [
  "owned_by",
  "since",
  "if_version",
  "if_transcript",
  "if_replying",
  "read_version",
  "at_version",
  "from_seq",
  "to_seq",
];

/**
 * Throws a `TypeError` if `unused` is an object with a narrowing name, since the call would do more than was meant. Pass
 * whatever a method neither reads nor sends to the server. JavaScript drops an argument that a method does not declare,
 * so a method without options passes the first such argument.
 */
export function rejectNarrowing(unused: unknown): void {
  if (typeof unused !== "object" || unused === null) return;
  for (const [name, value] of Object.entries(unused)) {
    const meant = NARROWING.find((each) => letters(each) === letters(name));
    if (meant === undefined || value == null) continue;
    const advice = ["owned_by", "since"].includes(meant) ? `: pass it as in conversation(id, { ${meant} })` : "";
    throw new TypeError(`\`${name}\` has no effect here${advice}`);
  }
}

function letters(name: string): string {
  return name.replaceAll("_", "").toLowerCase();
}
