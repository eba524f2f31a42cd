// Reads that plan for a model's context. What shares it with the messages is too large for a query, so it is posted.

import { Http, path } from "./http.js";
import type { Room } from "./types.js";

const FIELDS = ["model", "context_tokens", "output_tokens", "instructions", "tools", "tool_choice", "output_schema"];

/** The fields of the room that have a value, and the other options. */
export function splitRoom<Options extends Room>(options: Options): [Room, Omit<Options, keyof Room>] {
  const entries = Object.entries(options);
  const room = entries.filter(([name, value]) => FIELDS.includes(name) && value !== undefined);
  return [Object.fromEntries(room), Object.fromEntries(entries.filter(([name]) => !FIELDS.includes(name))) as Options];
}

export function readFor<T>(http: Http, id: string, route: "/window" | "/compaction", options: Room): Promise<T> {
  const [room, query] = splitRoom(options);
  const url = path(id, route, query);
  return Object.keys(room).length === 0 ? http.json("GET", url) : http.json("POST", url, room);
}
