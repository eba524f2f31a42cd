// Keeps a late write out of a conversation that was cleared while the write was being prepared.
//
// An erased ID can be created again, as a new *generation*, and the server accepts an unconditional write to either. But
// the versions of the new generation continue above the old ones, so a version that was read earlier tells them apart.

import type { Edited, Synced } from "../types.js";
import { Http, isRefused, path, Refused } from "./transport.js";

/** Throws `erased` if the conversation was cleared or erased since it had this version. */
export async function checkGeneration(http: Http, id: string, version: number): Promise<void> {
  // The server has a fingerprint for each version of the current generation, and for no other.
  await http.json("GET", path(id, "/fingerprint", { at_version: version })).catch((error) => {
    throw isRefused(error, "not_found") ? new Refused(409, "erased", `"${id}" was cleared or erased meanwhile`) : error;
  });
}

/** The generation to which some work belongs, known by one of its versions. Without a version, any generation will do. */
export class Generation {
  constructor(
    private readonly http: Http,
    private readonly id: string,
    private version: number | undefined,
  ) {}

  /** Throws `erased` unless `current`, a version that the conversation has just had, belongs to this generation. */
  async confirm(current: number): Promise<void> {
    if (this.version === undefined) return;
    // A lower version cannot belong to a new generation. The conversation was restored from a backup.
    if (current > this.version) await checkGeneration(this.http, this.id, this.version);
    this.version = current;
  }

  /**
   * Calls `send` with an `if_version`, so that the write reaches only this generation, or throws `erased`. Any other
   * change of the conversation only repeats the write. The attempts need no limit, because each conflict means that
   * another write has succeeded.
   *
   * @param given The caller's own `if_version`, whose conflict is not retried.
   */
  async write<T extends object>(send: (if_version?: number) => Promise<T>, given?: number): Promise<T> {
    if (this.version === undefined) return send(given);
    if (given !== undefined && given > this.version) await checkGeneration(this.http, this.id, this.version);
    for (;;) {
      const version: number = given ?? this.version;
      try {
        const written = await send(version);
        this.version = versionAfter(written) ?? this.version;
        return written;
      } catch (error) {
        const current = isRefused(error, "conflict") ? Number(error.details.current_version ?? version) : version;
        if (given !== undefined || current === version) throw error;
        await this.confirm(current);
      }
    }
  }
}

/** A write that changes nothing ignores `if_version`, so its version may be that of a new generation. */
function versionAfter(written: object): number | undefined {
  const { version, deduped, changed, appended, rewound } = written as Partial<Synced & Edited>;
  return deduped || changed === false || (appended?.length === 0 && !rewound) ? undefined : version;
}
