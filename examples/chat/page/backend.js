// Requests to the backend.

export async function backend(path, body, method = "POST") {
  const response = await fetch(path, {
    method,
    headers: { "content-type": "application/json" },
    ...(body && { body: JSON.stringify(body) }),
  });
  const result = await response.json().catch(() => ({}));
  if (response.ok) return result;
  const reasons = [result.message, result.detail, "Something went wrong. Please try again."];
  throw new Error(reasons.find((words) => typeof words === "string"));
}
