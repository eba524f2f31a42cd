export const TITLE_MAX = 80;

/** Makes a title of a message, or of what the user has typed. */
export function asTitle(text: unknown): string {
  return (
    String(text ?? "")
      .trim()
      .slice(0, TITLE_MAX) || "New chat"
  );
}
