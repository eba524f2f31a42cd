// Prints the reference of the package in Markdown, from its signatures and comments. `make site` runs it.

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { SyntaxKind } from "typescript/ast";
import { API, SignatureKind, SymbolFlags, TypeFormatFlags } from "typescript/sync";

const folder = import.meta.dirname;
const { exports } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
const sourceOf = ({ default: built }) => join(folder, built.replace("dist", "src").replace(/\.js$/, ".ts"));
const api = new API();
const program = api.createProgram(Object.values(exports).map(sourceOf), { strict: true, skipLibCheck: true });
const { checker } = program.getProject();

const HIDDEN = [SyntaxKind.PrivateKeyword, SyntaxKind.ProtectedKeyword];
const isHidden = (node) => node.modifiers?.some(({ kind }) => HIDDEN.includes(kind)) || isInternal(node);
const isInternal = (node) => node.jsDoc?.some((comment) => comment.getText().includes("@internal"));
const isOwn = ({ path }) => !path.includes("node_modules");

/** Includes the members that the type inherits, unless they are from another package. */
function membersOf(symbol) {
  return checker
    .getPropertiesOfType(checker.getDeclaredTypeOfSymbol(symbol))
    .filter(({ name, declarations }) => /^\w+$/.test(name) && declarations.some(isOwn))
    .filter(({ declarations }) => !declarations.some((node) => isHidden(node.resolve())));
}

function signaturesOf(symbol, kind) {
  return checker
    .getSignaturesOfType(checker.getTypeOfSymbol(symbol), kind)
    .filter(({ declaration }) => declaration && !isHidden(declaration.resolve()))
    .map((signature) => checker.signatureToString(signature, undefined, TypeFormatFlags.NoTruncation))
    .map((signature) => signature.replace(/^(new )?/, `$1${symbol.name}`).replaceAll(" | undefined", ""))
    .join("\n");
}

/** As it is written in the source. */
const textOf = ({ declarations }) => declarations[0].resolve().getText().replaceAll(" | undefined", "");
const commentOf = (symbol) => checker.getDocumentationCommentOfSymbol(symbol);

function printSection(heading, code, symbol) {
  const block = code && ["```ts", code, "```"].join("\n");
  for (const text of [heading, block, commentOf(symbol)]) if (text) console.log(`${text}\n`);
}

function printClass(symbol) {
  printSection(`### ${symbol.name}`, signaturesOf(symbol, SignatureKind.Construct), symbol);
  const [constructor] = checker.getSignaturesOfType(checker.getTypeOfSymbol(symbol), SignatureKind.Construct);
  const comment = constructor?.declaration?.resolve().jsDoc?.[0].getText() ?? "";
  for (const [, name, text] of comment.matchAll(/@param (\S+) (.*)/g)) console.log(`\`${name}\`: ${text}\n`);
  for (const member of membersOf(symbol).toSorted((a, b) => a.name.localeCompare(b.name))) {
    const type = () => `${member.name}: ${checker.typeToString(checker.getTypeOfSymbol(member))}`;
    printSection(`#### ${symbol.name}.${member.name}`, signaturesOf(member, SignatureKind.Call) || type(), member);
  }
}

function printInterface(symbol) {
  const lines = membersOf(symbol).flatMap((member) => [
    ...(commentOf(member).match(/.+/g) ?? []).map((line) => `// ${line}`),
    textOf(member),
  ]);
  printSection(`### ${symbol.name}`, lines.join("\n"), symbol);
}

const isValue = ({ flags }) => Boolean(flags & SymbolFlags.Value);
for (const [entry, files] of Object.entries(exports)) {
  console.log(`## fastpaca${entry.slice(1)}\n`);
  const symbols = checker
    .getExportsOfModule(checker.getSymbolOfSourceFile(sourceOf(files)))
    .map((symbol) => (symbol.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol))
    .toSorted((a, b) => isValue(b) - isValue(a) || a.name.localeCompare(b.name));
  for (const symbol of symbols) {
    if (symbol.flags & SymbolFlags.Class) printClass(symbol);
    else if (symbol.flags & SymbolFlags.Interface) printInterface(symbol);
    else if (isValue(symbol)) printSection(`### ${symbol.name}`, signaturesOf(symbol, SignatureKind.Call), symbol);
    else printSection(`### ${symbol.name}`, textOf(symbol), symbol);
  }
}
api.close();
