// Supplies the files for a retried model call. The adapter cannot access the application's `experimental_download`, so
// a retry downloads nothing, and reuses each file or URL as the first attempt sent it.

import type { ModelMessage } from "ai";

export type Download = (
  files: { url: URL }[],
) => Promise<({ data: Uint8Array; mediaType: string | undefined } | null)[]>;

/**
 * Returns a download function that serves the files of the first attempt.
 *
 * @param converted The `messages` as the model received them, with the same files in the same order.
 */
export function repeatedDownload(messages: ModelMessage[], converted: { content: unknown }[]): Download {
  const sent = filesOf(converted);
  const byUrl = new Map(filesOf(messages).map((file, at) => [urlOf(file), sent[at]]));
  return async (files) =>
    files.map(({ url }) => {
      const file = byUrl.get(url.href);
      if (file === undefined || urlOf(file) !== undefined) return null;
      const data = contentOf(file);
      const bytes = typeof data === "string" ? Uint8Array.from(atob(data), (byte) => byte.charCodeAt(0)) : data;
      return { data: bytes, mediaType: file.mediaType };
    });
}

function filesOf(messages: { content: unknown }[]): any[] {
  return messages
    .flatMap(({ content }): any[] => (Array.isArray(content) ? content : []))
    .flatMap((part) => (part.output?.type === "content" ? part.output.value : part))
    .filter(({ type }) => /file|image|media/.test(type));
}

/** Returns a file part's bytes or URL. AI SDK 7 may wrap them in an object such as `{ type: "url", url }`. */
function contentOf({ data, image, url }: any): any {
  const content = data ?? image ?? url;
  return content?.type ? content[content.type] : content;
}

function urlOf(file: object): string | undefined {
  const content = contentOf(file);
  if (content instanceof URL) return content.href;
  return typeof content === "string" && URL.canParse(content) ? new URL(content).href : undefined;
}
