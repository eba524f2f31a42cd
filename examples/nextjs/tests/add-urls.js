// Adds the URL of each package to a copy of a lock file: `add-urls.js FILE REGISTRY`. Without the URLs, `npm ci` first
// reads the list of all versions of each package, and those lists are larger than the packages.

import { readFileSync, writeFileSync } from "node:fs";

const [file, registry] = process.argv.slice(2);
const lock = JSON.parse(readFileSync(file, "utf8"));
for (const [path, entry] of Object.entries(lock.packages)) {
  if (entry.integrity === undefined) continue;
  const name = entry.name ?? path.split("node_modules/").at(-1);
  entry.resolved = `${registry.replace(/\/$/, "")}/${name}/-/${name.split("/").at(-1)}-${entry.version}.tgz`;
}
writeFileSync(file, JSON.stringify(lock));
