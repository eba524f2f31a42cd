// Matches the words of a search as the server does. `formats/search/fold.rs` has the rules.
//
// The server's search cannot be used for a request: it skips summaries, and does not tell which part has a word.

const QUOTES = /["“”„]/;
const MARKUP = /[*`]/g;
/** Accents, the vowel marks of Hebrew and Arabic, and invisible characters. */
const IGNORED = new RegExp(
  [
    /[\u0300-\u036f\u1ab0-\u1aff\u1dc0-\u1dff]/,
    /[\u0591-\u05bd\u05bf\u05c1\u05c2\u05c7\u064b-\u065f\u0670]|\u0640/,
    /[\u00ad\u061c\u200b-\u200f\u202a-\u202e\u2060-\u2069\ufeff]/,
    /[\ufe00-\ufe0f\u{e0100}-\u{e01ef}]/u,
  ]
    .map(({ source }) => source)
    .join("|"),
  "gu",
);
/** What people type for letters that have no decomposition. */
const TYPED = { æ: "ae", œ: "oe", đ: "d", ð: "d", ħ: "h", ł: "l", ø: "o", ς: "σ", ک: "ك", ی: "ي", ى: "ي" };
const UNTYPED = new RegExp(Object.keys(TYPED).join("|"), "g");

/** The words and quoted phrases of a search. Each can `test` a text, and `locate` itself in one that has it. */
export function termsOf(search) {
  const keepsMarkup = search.match(MARKUP) !== null;
  const folded = (text) => fold(keepsMarkup ? text : text.replace(MARKUP, ""));
  return search
    .split(QUOTES)
    .flatMap((piece, at) => (at % 2 === 0 ? piece.split(/\s+/) : [piece]))
    .map((term) => folded(term).trim())
    .filter((term) => term !== "")
    .map((term) => ({
      test: (text) => folded(text).includes(term),
      locate(text) {
        const start = folded(text).indexOf(term);
        const upTo = (length) => longestPrefix(text, (prefix) => folded(prefix).length <= length);
        // A match may end within a character, such as ß, or before accents that belong to it.
        return [upTo(start), Math.max(upTo(start + term.length), upTo(start + term.length - 1) + 1)];
      },
    }));
}

function fold(text) {
  return (
    text
      .replace(/[´\u1ffd]/g, "'")
      // Korean letters that stand alone must not join into syllables.
      .replace(/[^\u3131-\u318e]+/g, (run) => run.normalize("NFKD"))
      .replace(IGNORED, "")
      // Converting to upper case and back turns ß into ss, and ı into i.
      .toLowerCase()
      .toUpperCase()
      .toLowerCase()
      .replace(UNTYPED, (letter) => TYPED[letter])
      .replace(/[‘’‚‛′ʼʻ]/g, "'")
      .replace(/[‐-―−]/g, "-")
      .replace(/\p{White_Space}+/gu, " ")
      // Korean syllables and voiced kana are letters of their own.
      .replace(/.[\u1161-\u11c2\u3099\u309a]+/gu, (letter) => letter.normalize("NFC"))
  );
}

/** The length of the longest prefix that `fits`, found by bisection. It never ends within a surrogate pair. */
function longestPrefix(text, fits) {
  const characters = [...text];
  const prefix = (count) => characters.slice(0, count).join("");
  let [low, high] = [0, characters.length];
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if (fits(prefix(middle))) low = middle;
    else high = middle - 1;
  }
  return prefix(low).length;
}
