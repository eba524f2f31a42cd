// The tool that runs in the browser. `lib/agent.ts` declares it without `execute`.

/** Where the user is, to about ten kilometres. */
export function locate(): Promise<string> {
  return new Promise((resolve) =>
    navigator.geolocation.getCurrentPosition(
      ({ coords }) => resolve(`${coords.latitude.toFixed(1)}, ${coords.longitude.toFixed(1)}`),
      () => resolve("Unknown"),
      { timeout: 10_000 },
    ),
  );
}
