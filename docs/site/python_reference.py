"""Prints the reference of the Python package in Markdown, from its signatures and docstrings."""

import re
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

import griffe

SOURCE = Path(__file__).resolve().parents[2] / "clients/python"
ADAPTERS = ["langchain", "langgraph", "openai_agents", "pydantic_ai"]
Kind = griffe.ParameterKind
STARS = {Kind.var_positional: "*", Kind.var_keyword: "**"}
LINE_MAX = 85


def resolved(item: griffe.Object | griffe.Alias) -> griffe.Object:
    return item.final_target if isinstance(item, griffe.Alias) else item


def members(owner: griffe.Class) -> dict[str, griffe.Object]:
    """Those of base classes first."""
    return {name: resolved(item) for each in [*reversed(owner.mro()), owner] for name, item in each.members.items()}


def is_typed_dict(item: griffe.Class) -> bool:
    return any(str(base) == "TypedDict" for each in [item, *item.mro()] for base in each.bases)


def keys(typed_dict: griffe.Class, suffix: str = "") -> Iterator[str]:
    """Each key with its type, after the comment that stands above it in the source."""
    for name, key in members(typed_dict).items():
        assert isinstance(key, griffe.Attribute) and key.lineno
        above = (line.strip() for line in reversed(key.module.lines[: key.lineno - 1]))
        yield from reversed(list(takewhile(lambda line: line.startswith("#"), above)))
        yield f"{name}: {key.annotation}{suffix}"


def parameters(function: griffe.Function) -> Iterator[str]:
    """`**options: Unpack[Options]` is spelled out as keyword arguments."""
    has_star = False
    for each in function.parameters:
        if each.name in ("self", "cls"):
            continue
        annotation = each.annotation
        options = None
        if isinstance(annotation, griffe.ExprSubscript) and annotation.canonical_name == "Unpack":
            assert isinstance(annotation.slice, griffe.Expr)
            options = resolved(function.modules_collection[annotation.slice.canonical_path])
        if not has_star and (options or each.kind is Kind.keyword_only):
            yield "*,"
        has_star |= bool(options) or each.kind in (Kind.keyword_only, Kind.var_positional)
        if isinstance(options, griffe.Class):
            yield from keys(options, " = ...,")
        elif each.kind in STARS:
            yield f"{STARS[each.kind]}{each.name}: {annotation},"
        else:
            yield f"{each.name}: {annotation}{f' = {each.default}' if each.default else ''},"


def signature(name: str, function: griffe.Function) -> str:
    lines = list(parameters(function))
    result = "" if function.name == "__init__" else f" -> {function.returns}"
    start = f"async {name}(" if "async" in function.labels else f"{name}("
    short = f"{start}{' '.join(lines).rstrip(',')}){result}"
    if len(short) <= LINE_MAX and "#" not in short:
        return short
    return "\n".join([start, *(f"    {line}" for line in lines), f"){result}"])


def section(heading: str, code: str, *documented: griffe.Object) -> str:
    texts = [item.docstring.value for item in documented if item.docstring]
    return "\n\n".join([heading, *([f"```py\n{code}\n```"] if code else []), *texts])


def class_sections(item: griffe.Class, twin: griffe.Class | None, *, is_adapter: bool) -> Iterator[str]:
    """A blocking class takes most of its methods from its asynchronous `twin`."""
    found = members(item)
    constructor = found.get("__init__")
    if isinstance(constructor, griffe.Function) and "inner" not in constructor.parameters:
        yield section(f"### {item.name}", signature(item.name, constructor), item, constructor)
    else:
        yield section(f"### {item.name}", "", item)
    for name, member in sorted(found.items()):
        if twin and not member.is_function:
            member = members(twin).get(name, member)
        # An adapter's methods without a docstring are the hooks that its framework calls.
        if name.startswith("_") or (not member.docstring and (is_adapter or not member.is_function)):
            continue
        if isinstance(member, griffe.Function):
            code = signature(name, member)
        else:
            code = f"{name}: {getattr(member, 'annotation', '')}"
        yield section(f"#### {item.name}.{name}", re.sub(r"^async |\bAsync", "", code) if twin else code, member)


def module_sections(module: griffe.Module) -> Iterator[str]:
    exports = {str(name): resolved(module[str(name)]) for name in module.exports or ()}
    types = []
    yield section(f"## {module.path}", "", module)
    for name, item in exports.items():
        if name.startswith("Async"):
            continue
        if isinstance(item, griffe.Class) and is_typed_dict(item):
            types.append(section(f"### {name}", "\n".join(keys(item)), item))
        elif isinstance(item, griffe.Class):
            twin = exports.get(f"Async{name}")
            yield from class_sections(
                item, twin if isinstance(twin, griffe.Class) else None, is_adapter=module.name in ADAPTERS
            )
        elif isinstance(item, griffe.Function):
            yield section(f"### {name}", signature(name, item), item)
        elif isinstance(item, griffe.Attribute):
            types.append(section(f"### {name}", f"{name} = {item.value}", item))
    yield from types


if __name__ == "__main__":
    package = griffe.load("fastpaca", search_paths=[SOURCE], allow_inspection=False)
    for module in [package, *(package[name] for name in ADAPTERS)]:
        assert isinstance(module, griffe.Module)
        print(*module_sections(module), sep="\n\n", end="\n\n")
