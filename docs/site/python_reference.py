"""Prints the reference of the Python package in Markdown, from its signatures and docstrings.

Each key of `**options` or of another `TypedDict` is described once, below the class that defines it, and its users link
there. Where a shared key means something else, an entry under `Args:` replaces that link.

Fails if a public option has no description. An option is a parameter that has a default or is keyword-only, which needs
an entry under `Args:`, or a key of `**options`, which needs a docstring below it. Also fails if a public method of an
adapter has no docstring.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import griffe

SOURCE = Path(__file__).resolve().parents[2] / "clients/python"
ADAPTERS = ["langchain", "langgraph", "openai_agents", "pydantic_ai"]
# The adapters' methods that only their frameworks call. The reference leaves them out.
FRAMEWORK_METHODS = {
    "FastpacaMiddleware": {"after_agent", "before_agent", "wrap_model_call"},
    "FastpacaSaver": {"get_delta_channel_history", "get_next_version", "get_transcript", "put", "put_writes"},
    "FastpacaHistory": {"after_run", "for_agent", "for_run", "get_ordering", "get_serialization_name"},
}
Kind = griffe.ParameterKind
STARS = {Kind.var_positional: "*", Kind.var_keyword: "**"}
LINE_MAX = 85

# The full names of the options and methods that have no description.
undescribed: set[str] = set()
# The classes whose keys the reference describes, by their headings.
keyed_classes: dict[str, griffe.Class] = {}


def resolved(item: griffe.Object | griffe.Alias) -> griffe.Object:
    return item.final_target if isinstance(item, griffe.Alias) else item


def members(owner: griffe.Class) -> dict[str, griffe.Object]:
    """The members of a class, beginning with the inherited ones."""
    return {name: resolved(item) for each in [*reversed(owner.mro()), owner] for name, item in each.members.items()}


def is_typed_dict(item: griffe.Class) -> bool:
    return any(str(base) == "TypedDict" for each in [item, *item.mro()] for base in each.bases)


def code_block(code: str) -> str:
    return f"```python\n{code}\n```"


def entry(term: str, description: str) -> str:
    return f"- {term}: {' '.join(description.split())}"


def heading_of(typed_dict: griffe.Class) -> str:
    """The class's name. If another class has that name already, its module's name comes first."""
    is_taken = keyed_classes.get(typed_dict.name, typed_dict) is not typed_dict
    heading = f"{typed_dict.module.name.lstrip('_')}.{typed_dict.name}" if is_taken else typed_dict.name
    keyed_classes[heading] = typed_dict
    return heading


def key_entries(typed_dict: griffe.Class, overrides: dict[str, str], *, has_own_keys: bool) -> Iterator[str]:
    """Describes the overridden keys, and with `has_own_keys` those that the class defines. Links to the others."""
    linked: dict[str, list[str]] = {}
    for name, key in members(typed_dict).items():
        assert isinstance(key, griffe.Attribute) and isinstance(key.parent, griffe.Class)
        if name not in overrides and not (has_own_keys and key.parent is typed_dict):
            linked.setdefault(heading_of(key.parent), []).append(f"`{name}`")
        elif description := overrides.get(name, key.docstring.value if key.docstring else ""):
            yield entry(f"`{name}` (`{key.annotation}`)", description)
        else:
            undescribed.add(key.path)
    links = [f"[{', '.join(names)}](#{heading.lower().replace('.', '')})" for heading, names in linked.items()]
    if links:
        yield f"- Shared keys: {', '.join(links)}."


def typed_dict_section(typed_dict: griffe.Class) -> str:
    keys = "\n".join(key_entries(typed_dict, {}, has_own_keys=True))
    return section(f"### {heading_of(typed_dict)}", "", typed_dict) + "\n\n" + keys


def unpacked(function: griffe.Function, parameter: griffe.Parameter) -> griffe.Class | None:
    """The class `Options`, if the parameter is `**options: Unpack[Options]`."""
    annotation = parameter.annotation
    if not (isinstance(annotation, griffe.ExprSubscript) and annotation.canonical_name == "Unpack"):
        return None
    assert isinstance(annotation.slice, griffe.Expr)
    options = resolved(function.modules_collection[annotation.slice.canonical_path])
    assert isinstance(options, griffe.Class)
    return options


def parameter_entries(function: griffe.Function, descriptions: dict[str, str]) -> Iterator[str]:
    for each in function.parameters:
        is_option = each.default is not None or each.kind is Kind.keyword_only
        if options := unpacked(function, each):
            yield from key_entries(options, descriptions, has_own_keys=False)
        elif description := descriptions.get(each.name):
            yield entry(f"`{each.name}`", description)
        elif is_option and each.kind not in STARS:
            undescribed.add(f"{function.path}({each.name})")


def parameters(function: griffe.Function) -> Iterator[str]:
    has_star = False
    for each in function.parameters:
        if each.name in ("self", "cls"):
            continue
        if each.kind is Kind.keyword_only and not has_star:
            yield "*,"
        has_star |= each.kind in (Kind.keyword_only, Kind.var_positional)
        if unpacked(function, each):
            yield f"**{each.name},"
        elif each.kind in STARS:
            yield f"{STARS[each.kind]}{each.name}: {each.annotation},"
        else:
            yield f"{each.name}: {each.annotation}{f' = {each.default}' if each.default else ''},"


def signature(name: str, function: griffe.Function) -> str:
    lines = list(parameters(function))
    result = "" if function.name == "__init__" else f" -> {function.returns}"
    start = f"async {name}(" if "async" in function.labels else f"{name}("
    short = f"{start}{' '.join(lines).rstrip(',')}){result}"
    if len(short) <= LINE_MAX:
        return short
    return "\n".join([start, *(f"    {line}" for line in lines), f"){result}"])


def paragraph(part: griffe.DocstringSection) -> str:
    """Converts a part of a Google-style docstring, other than its `Args:`."""
    match part:
        case griffe.DocstringSectionText():
            return part.value
        case griffe.DocstringSectionRaises():
            return "\n\n".join(f"Raises `{error.annotation}`: {error.description}" for error in part.value)
        case griffe.DocstringSectionReturns():
            return "Returns: " + " ".join(result.description for result in part.value)
        case griffe.DocstringSectionAdmonition(title="Example"):
            return code_block(part.value.description)
    raise ValueError(f"the reference cannot show this part of a docstring: {part.as_dict()}")


def section(heading: str, code: str, *documented: griffe.Object) -> str:
    """The heading, the code, the docstrings, and the parameters if the last of `documented` is a function."""
    blocks = [heading, code and code_block(code)]
    descriptions: dict[str, str] = {}
    for docstring in filter(None, (item.docstring for item in documented)):
        for part in docstring.parse("google", warnings=False):
            if isinstance(part, griffe.DocstringSectionParameters):
                descriptions |= {each.name.lstrip("*"): each.description for each in part.value}
            else:
                blocks.append(paragraph(part))
    if isinstance(function := documented[-1], griffe.Function):
        blocks.append("\n".join(parameter_entries(function, descriptions)))
    return "\n\n".join(filter(None, blocks))


def is_plain_twin(member: griffe.Object | None, name: str) -> bool:
    """Whether the member is the asynchronous version of the method `name`, and has nothing else to say."""
    return bool(member and member.docstring and member.docstring.value == f"The asynchronous version of `{name}`.")


def class_sections(item: griffe.Class, twin: griffe.Class | None, *, is_adapter: bool) -> Iterator[str]:
    """A blocking class takes most of its methods from its asynchronous `twin`."""
    found = members(item)
    constructor = found.get("__init__")
    if isinstance(constructor, griffe.Function) and "inner" not in constructor.parameters:
        yield section(f"### {item.name}", signature(item.name, constructor), item, constructor)
    else:
        yield section(f"### {item.name}", "", item)
    # An asynchronous version, such as `aput`, follows its blocking method, which describes the parameters of both.
    blocking = {f"a{name}": name for name in found}
    for name in sorted(found, key=lambda name: (blocking.get(name, name), name in blocking)):
        member = found[name]
        if twin and not member.is_function:
            member = members(twin).get(name, member)
        if name.startswith("_") or not (member.docstring or member.is_function) or is_plain_twin(member, name[1:]):
            continue
        if is_adapter and not member.docstring:
            undescribed.add(member.path)
        if name in FRAMEWORK_METHODS.get(item.name, ()):
            continue
        if isinstance(member, griffe.Function):
            code = signature(name, member)
            if is_plain_twin(found.get(f"a{name}"), name):
                code += f"\nasync a{name}(...)"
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
            heading_of(item)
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


def sections(package: griffe.Module) -> Iterator[str]:
    for module in [package, *(package[name] for name in ADAPTERS)]:
        assert isinstance(module, griffe.Module)
        yield from module_sections(module)
    # Describing a class can add the classes that it inherits keys from.
    described: dict[str, str] = {}
    while missing := keyed_classes.keys() - described.keys():
        described |= {heading: typed_dict_section(keyed_classes[heading]) for heading in sorted(missing)}
    yield "## Options and results"
    yield "These are dictionaries. Pass the keys of a method's `**options` as keyword arguments."
    yield from (described[heading] for heading in sorted(described))


if __name__ == "__main__":
    package = griffe.load("fastpaca", search_paths=[SOURCE], allow_inspection=False)
    assert isinstance(package, griffe.Module)
    for text in sections(package):
        # The manual's tests would run code that is marked `python`.
        print("\n" + text.replace("```python", "```py"))
    if undescribed:
        sys.exit("\n  ".join(["These names of the Python package need a description:", *sorted(undescribed)]))
