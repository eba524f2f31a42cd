// Keeps a late write out of a conversation that was cleared while the write was being prepared.
//
// An erased ID can be created again, as a new *generation*, and the server accepts an unconditional write to either. But
// the versions of the new generation continue above the old ones, so a version that was read earlier tells them apart.

import { Http, isRefused, path, Refused } from "./transport.js";

/** How many times a conditional write is tried while other writers keep coming first. */
export const CONFLICTS_MAX = 6;

/** Throws `erased` if the conversation was cleared or erased since it had this version. */
export async function checkGeneration(http: Http, id: string, version: number): Promise<void> {
  // The server has a fingerprint for each version of the current generation, and for no other.
  await http.json("GET", path(id, "/fingerprint", { at_version: version })).catch((error) => {
    throw isRefused(error, "not_found") ? new Refused(409, "erased", `"${id}" was cleared or erased meanwhile`) : error;
  });
}

/**
 * Calls `write` with an `if_version`, so that it reaches only the generation that had `version`. Throws `erased` if that
 * generation is gone. Any other change of the conversation only repeats the write.
 */
export async function inGeneration<T>(
  http: Http,
  id: string,
  version: number,
  write: (if_version?: number) => Promise<T>,
): Promise<T> {
  for (let attempt = 1; attempt <= CONFLICTS_MAX; attempt++) {
    try {
      return await write(version);
    } catch (error) {
      if (!isRefused(error, "conflict")) throw error;
      const current = Number(error.details.current_version);
      // A lower version cannot belong to a new generation. The conversation was restored from a backup.
      if (current > version) await checkGeneration(http, id, version);
      version = current;
    }
  }
  // Other writers keep coming first. Rely on the check that has just passed, rather than lose the write.
  return write();
}
