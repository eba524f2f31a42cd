"""Rejects unknown options where ignoring one does harm: a misspelt `owned_by` would show another user's chat."""

from __future__ import annotations

import difflib
from collections.abc import Iterable
from typing import Any


def check_names(names: Iterable[str], options: Any) -> None:
    """Raises `TypeError`, as a function without `**` would, unless each name is a key of the `TypedDict` `options`."""
    known = options.__optional_keys__
    for name in names:
        if name not in known:
            advice = "".join(f". Did you mean `{close}`?" for close in difflib.get_close_matches(name, known, 1))
            raise TypeError(f"unknown option `{name}`{advice}")
