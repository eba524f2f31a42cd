export const TITLE_MAX = 80;

/** Makes a title of a message, or of what the user has typed. */
export function asTitle(text: unknown): string {
  const whole = String(text ?? "").trim();
  // An emoji or an accented letter may take several code units, which must stay together.
  const firstOmitted = new Intl.Segmenter().segment(whole).containing(TITLE_MAX);
  return whole.slice(0, firstOmitted?.index) || "New chat";
}
