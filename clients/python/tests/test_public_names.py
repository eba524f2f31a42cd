"""The package keeps every public name of the last release. These are in `released-names.txt`.

If the changelog removes a name under "Action needed", delete its lines. A release replaces the file:

    python clients/python/tests/test_public_names.py
"""

import sys
from pathlib import Path

import griffe

RELEASED = Path(__file__).with_name("released-names.txt")
POSITIONAL = (griffe.ParameterKind.positional_only, griffe.ParameterKind.positional_or_keyword)


def public_names(search_paths):
    """One line for each module, class, member and parameter. A positional parameter also has its position."""
    package = griffe.load("fastpaca", search_paths=search_paths, allow_inspection=False)
    return set(names_of(package, "fastpaca"))


def names_of(item, path):
    yield path
    if item.is_function:
        yield from parameters_of(item, path)
    elif item.is_module or item.is_class:
        for name, member in item.all_members.items():
            if is_public(member):
                yield from names_of(member, f"{path}.{name}")


def is_public(member):
    """A package's `__all__` omits its submodules."""
    is_submodule = not member.is_alias and member.is_module
    return not member.is_private if is_submodule else member.is_public


def parameters_of(function, path):
    for position, parameter in enumerate(function.parameters):
        if parameter.name in ("self", "cls"):
            continue
        if parameter.kind in POSITIONAL:
            yield f"{path}(#{position})"
        if parameter.kind is griffe.ParameterKind.var_keyword:
            yield from (f"{path}({name})" for name in unpacked(function, parameter.annotation))
        elif parameter.kind is not griffe.ParameterKind.positional_only:
            yield f"{path}({parameter.name})"


def unpacked(function, annotation):
    """The keys of `Unpack[Options]`."""
    is_unpack = isinstance(annotation, griffe.ExprSubscript) and annotation.canonical_name == "Unpack"
    return function.modules_collection[annotation.slice.canonical_path].all_members if is_unpack else ()


def test_no_released_name_is_gone():
    missing = set(RELEASED.read_text().split()) - public_names(sys.path)
    assert not missing, f"programs written against the last release need {sorted(missing)}"


if __name__ == "__main__":
    names = public_names([Path(__file__).parents[1]])
    RELEASED.write_text("".join(f"{name}\n" for name in sorted(names)))
