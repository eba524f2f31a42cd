// Says in words why a reply is incomplete.

const ENDINGS = {
  stopped: "Stopped",
  failed: "The model failed. The backend's log says why.",
  abandoned: "Interrupted: the backend went away.",
  too_large: "Cut off: the reply was too long to store.",
  length: "Cut off: the model reached its limit of tokens.",
  content_filter: "Cut off by the provider's content filter.",
};

/** By the type of the error. The page never gets the provider's message, which may quote an API key. */
const ERRORS = {
  APIConnectionError: "The model could not be reached.",
  APITimeoutError: "The model did not respond in time.",
  AuthenticationError: "The provider rejected the API key.",
  BadRequestError: "The model rejected the request. It may be too long, or have a photo that the model cannot read.",
  InternalServerError: "The model's server reported an error, which is in the backend's log.",
  NotFoundError: "The provider does not know this model.",
  RateLimitError: "The provider's rate limit or quota was reached. Try again later.",
  incomplete_stream: "Cut off: the connection to the model broke.",
};

/** Takes a reply's outcome, or the same fields of its message. Returns nothing if the reply is complete. */
export function reason({ status, finish_reason, error }) {
  return ERRORS[error?.type] ?? ENDINGS[status] ?? ENDINGS[finish_reason];
}
