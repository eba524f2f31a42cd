// Makes a test of each page of the manual that has `ts` or `tsx` examples: `assemble.js REPOSITORY`, in the tests' directory.
//
// Each example sees the variables of those above it, and components in `tsx` also see each other. A page may have a
// frame here, such as `docs-guides-ai-sdk.ts`, which defines what the page leaves to the reader, and checks the results.
// The examples take the place of its marker.
// The last release's manual, `tests/released/manual.txt`, contains its frames.

import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const EXAMPLE = /^```(tsx?)\n(.*?)^```/gms;
const FRAME = /^```frame\n(.*?)^```/ms;
const IMPORT = /^import (?:type )?(?:\{([^}]*)\}|(\w+)) from "(.*)";\n/gm;
const MARKER = "// The page's examples.\n";
/** In the order in which their frame expects them. */
const NUXT_FILES = [
  "utils/fastpaca.ts",
  "api/chat/index.post.ts",
  "api/chat/[id].ts",
  "api/chats/[id].get.ts",
  "api/chats/index.get.ts",
  "api/chats/[id]/name.post.ts",
  "api/chats/[id]/clear.post.ts",
];

/** One statement for each name, since several examples may import the same. Next.js and Nuxt run only in their own servers. */
function imports(code) {
  const statements = [...code.matchAll(IMPORT)]
    .filter(([, , , from]) => !from.startsWith("next/") && from !== "h3")
    .flatMap(([, names, whole, from]) =>
      (whole ? [whole] : names.split(",").map((name) => `{ ${name.trim()} }`)).map(
        (what) => `import ${what} from "${from}";\n`,
      ),
    );
  return [...new Set(statements)].join("");
}

function assemble(page, examples, frame) {
  const [before, after] = frame.split(MARKER);
  const code = [
    before,
    ...examples.map(
      ([, language, code]) => (language === "ts" ? "{\n" : "") + code.replace(/^export (default )?/gm, ""),
    ),
    after,
    "}".repeat(examples.filter(([, language]) => language === "ts").length),
  ].join("");
  return `import { test } from "node:test";\nimport "./manual/reader.js";\n${imports(code)}
test("the examples of ${page} run", async () => {\n${code.replace(IMPORT, "")}\n});\n`;
}

/** Writes the test of a page, unless one with the same examples exists. */
function write(page, text, frame) {
  const examples = [...text.matchAll(EXAMPLE)];
  if (frame && examples.length === 0) throw new Error(`${page} has a frame, but no examples`);
  if (examples.length === 0 || written.has(examples.join(""))) return;
  written.add(examples.join(""));
  const extension = text.includes("```tsx") ? "tsx" : "ts";
  writeFileSync(`manual-${nameOf(page)}.test.${extension}`, assemble(page, examples, frame ?? MARKER));
}

const nameOf = (page) => page.replace(".md", "").replaceAll("/", "-");
const written = new Set();
const [repository] = process.argv.slice(2);
const guides = readdirSync(join(repository, "docs"), { recursive: true }).filter((path) => path.endsWith(".md"));
for (const page of ["README.md", "clients/typescript/README.md", ...guides.map((path) => `docs/${path}`)]) {
  const frame = `manual/${nameOf(page)}.ts`;
  write(
    page,
    readFileSync(join(repository, page), "utf8"),
    existsSync(frame) ? readFileSync(frame, "utf8") : undefined,
  );
}
// Nuxt imports the names in `utils` automatically, so the files of its example share one scope, as a page's examples do.
const routes = NUXT_FILES.map((path) => readFileSync(join(repository, "examples/nuxt/server", path), "utf8"));
write(
  "examples/nuxt",
  routes.map((code) => `\`\`\`ts\n${code}\`\`\`\n`).join(""),
  readFileSync("manual/examples-nuxt.ts", "utf8"),
);
const released = readFileSync(join(repository, "tests/released/manual.txt"), "utf8");
for (const text of released.split(/^=== /m).slice(1)) {
  write(`released/${text.split("\n", 1)[0]}`, text, FRAME.exec(text)?.[1]);
}
