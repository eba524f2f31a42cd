// Says in words why a request has failed. The route responds with the code of Fastpaca's error.

const WORDS: Record<string, string> = {
  signed_out: "You are signed out. Please reload the page.",
  erased: "This chat was erased. Please start a new one.",
  moved_on: "This chat has changed in another tab.",
  replying: "Another tab is still getting a reply. Please send your message again when it has ended.",
  over_budget: "This message is too long for the model.",
  too_large: "This message is too large to store.",
};

export function inWords(error: Error): string {
  // That is how `fetch` reports a lost connection.
  if (error instanceof TypeError) return "The server cannot be reached. Please try again.";
  return WORDS[error.message] ?? "Something went wrong. Please try again.";
}
