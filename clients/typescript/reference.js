// Prints the reference of the package in Markdown, from its signatures and comments. `.ci/check/references` runs it.
// Fails if a public option has no comment.

import { readFileSync } from "node:fs";
import { join, relative } from "node:path";
import { SyntaxKind } from "typescript/ast";
import { API, SignatureKind, SymbolFlags, TypeFormatFlags } from "typescript/sync";

const folder = import.meta.dirname;
const { exports } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
const sourceOf = ({ default: built }) => join(folder, built.replace("dist", "src").replace(/\.js$/, ".ts"));
const api = new API();
const program = api.createProgram(Object.values(exports).map(sourceOf), { strict: true, skipLibCheck: true });
const { checker } = program.getProject();

const HIDDEN = [SyntaxKind.PrivateKeyword, SyntaxKind.ProtectedKeyword];
const OPTION_KINDS = [SyntaxKind.PropertySignature, SyntaxKind.MethodSignature];
const isHidden = (node) => node.modifiers?.some(({ kind }) => HIDDEN.includes(kind)) || isInternal(node);
const isInternal = (node) => node.jsDoc?.some((comment) => comment.getText().includes("@internal"));
const isOwn = ({ path }) => !path.includes("node_modules");
const isValue = ({ flags }) => Boolean(flags & SymbolFlags.Value);
const byName = (a, b) => a.name.localeCompare(b.name, "en");

/** Includes the members that the type inherits, unless they are from another package. */
function membersOf(symbol) {
  return checker
    .getPropertiesOfType(checker.getDeclaredTypeOfSymbol(symbol))
    .filter(({ name, declarations }) => /^\w+$/.test(name) && declarations.some(isOwn))
    .filter(({ declarations }) => !declarations.some((node) => isHidden(node.resolve())));
}

function signaturesOf(symbol, kind = SignatureKind.Call) {
  return checker
    .getSignaturesOfType(checker.getTypeOfSymbol(symbol), kind)
    .filter(({ declaration }) => declaration && !isHidden(declaration.resolve()));
}

/** Returns the properties of a parameter's type that this package declares. An instance of a class has no options. */
function optionsOf(type) {
  if (type.isUnionType()) return type.getTypes().flatMap(optionsOf);
  const isOption = (node) => isOwn(node) && OPTION_KINDS.includes(node.resolve().kind) && !isHidden(node.resolve());
  return checker.getPropertiesOfType(type).filter(({ declarations }) => declarations.some(isOption));
}

/** Returns a symbol's declaration as it is written in the source. */
const textOf = ({ declarations }) => declarations[0].resolve().getText().replaceAll(" | undefined", "");
const commentOf = (symbol) => checker.getDocumentationCommentOfSymbol(symbol);
const codeBlock = (code) => code && ["```ts", code, "```"].join("\n");
const oneLine = (text) => text.trim().replace(/\s+/g, " ");

/** Returns the file and line of a symbol's declaration. */
function placeOf({ declarations }) {
  const node = declarations.find(isOwn).resolve();
  const { fileName, text } = node.getSourceFile();
  return `${relative(folder, fileName)}:${text.slice(0, node.end).split("\n").length}`;
}

function print(...blocks) {
  // The manual's tests would run code that is marked `ts` or `tsx`.
  for (const block of blocks) if (block) console.log(`\n${block.replace(/^```tsx?$/gm, "```typescript")}`);
}

/** Prints the tags `@param`, `@returns`, `@throws` and `@example` of a declaration. */
function printTags(node) {
  const comment = (node.jsDoc?.[0].getText() ?? "").replace(/^\/\*\* ?|\s*\*\/$|^ *\* ?/gm, "");
  for (const tag of comment.split(/^@/m).slice(1)) {
    const [, name, text] = /^(\w+)\s*(.*)/s.exec(tag.trim());
    if (name === "param") print(oneLine(text).replace(/^\S+/, "`$&`:"));
    if (name === "returns") print(`Returns: ${oneLine(text)}`);
    if (name === "throws") print(`Throws: ${oneLine(text)}`);
    if (name === "example") print(codeBlock(text.replace(/^```\w*$/gm, "").trim()));
  }
}

/**
 * Returns an option's comment. If both types of `A & B` describe the option, returns only the comment in `B`, which
 * narrows the option. TypeScript itself would join both comments.
 */
function commentOfOption(option) {
  if (option.declarations.length === 1) return commentOf(option);
  const comments = option.declarations.map((node) => commentOf(checker.getSymbolAtLocation(node.resolve().name)));
  return comments.findLast(Boolean) ?? "";
}

/**
 * Lists the options of a function, except those of an exported interface, which has its own section. An option of
 * several overloads is listed once, as the last and most general overload describes it.
 */
function printOptions(signatures) {
  const entries = new Map();
  for (const parameter of signatures.flatMap((signature) => signature.getParameters())) {
    const type = checker.getNonNullableType(checker.getTypeOfSymbol(parameter));
    // Vue's options are a union of an interface, and of the refs and getters that return it.
    const own = type.isUnionType() ? type.getTypes().filter((each) => optionsOf(each).length > 0) : [];
    const hasSection = exportedNames.has((own.length === 1 ? own[0] : type).getSymbol()?.name);
    for (const option of optionsOf(type)) {
      const comment = commentOfOption(option);
      if (!comment) undescribed.add(`${placeOf(option)}: ${option.name}`);
      if (!hasSection) entries.set(`${parameter.name}.${option.name}`, `- \`${option.name}\`: ${oneLine(comment)}`);
    }
  }
  print([...entries.values()].join("\n"));
}

function printFunction(heading, symbol, signatures) {
  const lines = signatures
    .map((signature) => checker.signatureToString(signature, undefined, TypeFormatFlags.NoTruncation))
    .map((signature) => signature.replace(/^(new )?/, `$1${symbol.name}`).replaceAll(" | undefined", ""));
  print(heading, codeBlock(lines.join("\n")), commentOf(symbol));
  for (const { declaration } of signatures) printTags(declaration.resolve());
  printOptions(signatures);
}

function printClass(symbol) {
  printFunction(`### ${symbol.name}`, symbol, signaturesOf(symbol, SignatureKind.Construct));
  for (const member of membersOf(symbol).toSorted(byName)) {
    const heading = `#### ${symbol.name}.${member.name}`;
    const signatures = signaturesOf(member);
    if (signatures.length > 0) {
      printFunction(heading, member, signatures);
    } else {
      const type = checker.typeToString(checker.getTypeOfSymbol(member));
      print(heading, codeBlock(`${member.name}: ${type}`), commentOf(member));
    }
  }
}

function printInterface(symbol) {
  const lines = membersOf(symbol).flatMap((member) => [
    ...(commentOf(member).match(/.+/g) ?? []).map((line) => `// ${line}`),
    textOf(member),
  ]);
  print(`### ${symbol.name}`, commentOf(symbol), codeBlock(lines.join("\n")));
}

/** Returns the exports of one entry point: first the classes and functions, then the types. */
function exportsOf(files) {
  return checker
    .getExportsOfModule(checker.getSymbolOfSourceFile(sourceOf(files)))
    .map((symbol) => (symbol.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol))
    .toSorted((a, b) => isValue(b) - isValue(a) || byName(a, b));
}

const exportedNames = new Set(Object.values(exports).flatMap((files) => exportsOf(files).map(({ name }) => name)));
const undescribed = new Set();
const printed = new Set();
for (const [entry, files] of Object.entries(exports)) {
  print(`## fastpaca${entry.slice(1)}`);
  for (const symbol of exportsOf(files)) {
    if (printed.has(placeOf(symbol))) print(`Also exports [${symbol.name}](#${symbol.name.toLowerCase()}).`);
    else if (symbol.flags & SymbolFlags.Class) printClass(symbol);
    else if (symbol.flags & SymbolFlags.Interface) printInterface(symbol);
    else if (isValue(symbol)) printFunction(`### ${symbol.name}`, symbol, signaturesOf(symbol));
    else print(`### ${symbol.name}`, codeBlock(textOf(symbol)), commentOf(symbol));
    printed.add(placeOf(symbol));
  }
}
api.close();
if (undescribed.size > 0) {
  console.error(["These options of the TypeScript package need a comment:", ...[...undescribed].sort()].join("\n  "));
  process.exitCode = 1;
}
