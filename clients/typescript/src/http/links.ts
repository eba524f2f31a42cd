// Turns the paths that `media=link` puts in place of files into URLs that a page can load.

const LINK = /^\/v1\/conversations\/[^/]+\/events\/(\d+)\/files\/[0-9a-f]{32}(\?|$)/;

/**
 * `FILE_FIELD` matches the fields in which the server replaces a link with the linked file when it stores a message.
 * `RETURNED` matches any string that the server would treat as such a link, and captures the conversation's ID.
 */
const FILE_FIELD = /url$|^(data|bytes|file_data|image|base64|result)$/;
const RETURNED = /^[^?]*\/v1\/conversations\/([^/?]*)\/events\/[^/?]*\/files\/[^/?]*(\?|$)/;

/** Whether storing these messages would copy a file from another conversation. */
export function hasForeignLink(value: unknown, id: string): boolean {
  return (
    typeof value === "object" &&
    Object.entries(value ?? {}).some(([name, item]) => {
      if (typeof item !== "string") return name !== "input" && hasForeignLink(item, id);
      const named = FILE_FIELD.test(name) ? RETURNED.exec(item)?.[1] : undefined;
      return (
        named !== undefined && new URLSearchParams(`id=${named.replace(/[+&]/g, encodeURIComponent)}`).get("id") !== id
      );
    })
  );
}

/** Whether any of the events appears to contain a signed file link. Signed links expire. */
export function hasSignedLinks(events: object[]): boolean {
  return events.some((event) => /\/files\/[0-9a-f]{32}\?/.test(JSON.stringify(event)));
}

/**
 * Returns a copy of an event or its frame, with `url` prefixed to its file links. Checks every string, because each
 * format stores links in different fields.
 */
export function withUrls<Event>(event: Event, url: string): Event {
  // Match only links to this event's own files. A link that a message merely quotes points to an earlier event.
  const isLink = (text: string) => Number(LINK.exec(text)?.[1]) === Object(event).seq;
  return JSON.parse(JSON.stringify(event), (_, value) =>
    typeof value === "string" && isLink(value) ? url + value : value,
  );
}
