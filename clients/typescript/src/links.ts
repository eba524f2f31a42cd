// Turns the paths that `media=link` puts in place of files into URLs that a page can load.

const LINK = /^\/v1\/conversations\/[^/]+\/events\/(\d+)\/files\/[0-9a-f]{32}(\?|$)/;

/** Whether events may have links that expire. */
export function hasSignedLinks(events: object[]): boolean {
  return events.some((event) => /\/files\/[0-9a-f]{32}\?/.test(JSON.stringify(event)));
}

/** A copy of an event, or of its frame, with `url` before its links. Each format has them in other fields. */
export function withUrls<Event>(event: Event, url: string): Event {
  // A message may quote a link, but only to an earlier event.
  const isLink = (text: string) => Number(LINK.exec(text)?.[1]) === Object(event).seq;
  return JSON.parse(JSON.stringify(event), (_, value) => (typeof value === "string" && isLink(value) ? url + value : value));
}
