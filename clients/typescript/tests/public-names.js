// Lists the public names of a built package. A release replaces `released-names.txt` with them:
//
//   cd clients/typescript && npx tsc && node tests/public-names.js

import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { SyntaxKind } from "typescript/ast";
import { API, SignatureKind, SymbolFlags } from "typescript/sync";

export const RELEASED = new URL("released-names.txt", import.meta.url);
export const releasedNames = () => readFileSync(RELEASED, "utf8").trim().split("\n");

/** Each export with its members, and the options that its functions take. */
export function publicNames(folder) {
  const { exports } = JSON.parse(readFileSync(resolve(folder, "package.json"), "utf8"));
  const files = Object.values(exports).map(({ types }) => resolve(folder, types));
  const api = new API();
  try {
    const program = api.createProgram(files, { strict: true, skipLibCheck: true });
    const { checker } = program.getProject();
    // The compiler writes paths in lower case where the file system ignores case.
    const isOwn = ({ path }) => path.toLowerCase().startsWith(resolve(folder, "dist").toLowerCase());
    const isPrivate = (node) => node.resolve().modifiers?.some(({ kind }) => kind === SyntaxKind.PrivateKeyword);
    const isPublic = ({ name, declarations }) =>
      /^\w+$/.test(name) && declarations.some(isOwn) && !declarations.some(isPrivate);
    const membersOf = (type) => checker.getPropertiesOfType(checker.getNonNullableType(type)).filter(isPublic);

    function* optionsOf(type, path) {
      for (const kind of [SignatureKind.Call, SignatureKind.Construct])
        for (const signature of checker.getSignaturesOfType(type, kind))
          for (const [position, parameter] of signature.getParameters().entries()) {
            yield `${path}(#${position})`;
            const given = checker.getTypeOfSymbol(parameter);
            // The members of a class are listed under its own name.
            if (given.getSymbol()?.flags & SymbolFlags.Class) continue;
            for (const { name } of membersOf(given)) yield `${path}(#${position}.${name})`;
          }
    }

    function* namesOf(symbol, path) {
      yield path;
      const target = symbol.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
      for (const type of [checker.getTypeOfSymbol(target), checker.getDeclaredTypeOfSymbol(target)]) {
        yield* optionsOf(type, path);
        for (const member of membersOf(type)) {
          yield `${path}.${member.name}`;
          yield* optionsOf(checker.getTypeOfSymbol(member), `${path}.${member.name}`);
        }
      }
    }

    return new Set(
      Object.keys(exports).flatMap((entry, at) =>
        checker
          .getExportsOfModule(checker.getSymbolOfSourceFile(files[at]))
          .flatMap((symbol) => [...namesOf(symbol, `fastpaca${entry.slice(1)}:${symbol.name}`)]),
      ),
    );
  } finally {
    api.close();
  }
}

if (process.argv[1] === import.meta.filename) {
  const names = publicNames(resolve(import.meta.dirname, ".."));
  writeFileSync(RELEASED, `${[...names].sort().join("\n")}\n`);
}
