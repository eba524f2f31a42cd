"""Reads the pages of a listing or a log. The server may return a short or empty page before the last page."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from uuid import UUID

from .._data.options import check_names
from .._types import Json, ListQuery
from .owner import has_owner, owner_of
from .transport import Http

RESULTS_DEFAULT = 20
PAGE_MAX = 1_000


def list_query(options: Mapping[str, Any]) -> Json:
    """Converts a listing's options to query parameters.

    Each key of a metadata filter becomes one parameter, which is repeated for each element if the value is a set.
    """
    check_names(options, ListQuery)
    query = dict(options)
    for option, prefix in (("metadata", "metadata"), ("not_metadata", "not.metadata")):
        for name, value in (query.pop(option, None) or {}).items():
            values = value if isinstance(value, set | frozenset) else [value]
            query[f"{prefix}.{name}"] = sorted(map(filter_text, values))
    owner = owner_of(query.pop("owned_by")) if "owned_by" in query else {}
    for name, given in [*(query.pop("metadata_contains", None) or {}).items(), *owner.items()]:
        elements = [given] if isinstance(given, str | int | float | dict) else given
        query[f"metadata.{name}"] = [*query.get(f"metadata.{name}", []), *map(filter_text, elements)]
    return query


def only_owned(conversations: list[Json], options: Mapping[str, Any]) -> list[Json]:
    """Compares `owned_by` as a handle does. The server's filter is wider: for example, it takes "42" for 42."""
    owner = owner_of(options["owned_by"]) if "owned_by" in options else {}
    return [each for each in conversations if has_owner(each["metadata"], owner)] if owner else conversations


def filter_text(value: object) -> str:
    if isinstance(value, UUID):
        return str(value)
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"))


async def full_page(http: Http, path: str, field: str, query: Json) -> Json:
    """Reads pages until `limit` results are collected or no page is left, and returns the results as one page.

    `field` is the key under which each response lists its results.
    """
    limit = query.get("limit") or RESULTS_DEFAULT
    cursor = query.get("cursor")
    results: list[Json] = []
    trimmed = damaged = False
    while True:
        query = query | {"limit": min(limit - len(results), PAGE_MAX), "cursor": cursor}
        page = await http.json("GET", path, **query)
        results += page[field]
        trimmed |= page.get("trimmed", False)
        damaged |= page.get("damaged", False)
        cursor = page["next_cursor"] if page.get("has_more", True) else None
        if cursor is None or len(results) >= limit:
            found: Json = {field: results, "next_cursor": cursor, "has_more": cursor is not None, "trimmed": trimmed}
            return {**found, "damaged": True} if damaged else found
