// Reads what an AI SDK reply has recorded of its steps. Each step is a model call, and all share one message.

/**
 * `entries` has the figures of the steps `from` to `to`, counted from 1, and `hasLast` says that the last step's request is
 * recorded. Clients may store any JSON in the metadata, and a record of another number of steps is out of date.
 */
export function stepsOf({ parts, metadata }) {
  const count = Math.max(1, parts.filter((part) => part.type === "step-start").length);
  const record = metadata?.window?.steps;
  const isRecord = Array.isArray(record?.tokens) && Number.isInteger(record.span) && record.span >= 1;
  if (!isRecord || record.count !== count) return { count, entries: [] };
  const figure = (value) => (Number.isFinite(value) ? value : null);
  const billedAt = (at) => figure(record.tokens[at]?.[0]);
  return {
    count,
    entries: record.tokens.map((tokens, at) => ({
      from: at * record.span + 1,
      to: Math.min(count, (at + 1) * record.span),
      billed: billedAt(at),
      cached: figure(tokens?.[1]),
      // Each step adds to the input of the one before it, so only a cut makes that smaller.
      isCut: billedAt(at) !== null && billedAt(at) < billedAt(at - 1),
    })),
    hasLast: typeof record.last?.receipt === "string",
    wholeSteps: figure(record.last?.whole_steps) ?? 0,
    converted: typeof record.converted === "string" ? record.converted.split(",") : undefined,
  };
}
