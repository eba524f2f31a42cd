"""Removes CPU time that no test needs, for these tests and those of the Python package."""

import atexit
import functools
import gc
import os
import ssl

from pydantic._internal import _fields


def reduce_overhead() -> None:
    # Collections visit the many objects of the frameworks, so they are made rare.
    gc.set_threshold(50_000, 20, 1_000)
    # The interpreter would otherwise collect all of those objects several times while it exits.
    atexit.register(gc.freeze)
    # Each client of an SDK, and each Node process, would parse the root certificates. No test uses TLS.
    ssl.SSLContext.load_verify_locations = lambda *_, **__: None
    os.environ.pop("NODE_EXTRA_CA_CERTS", None)
    # Whenever a LangChain message is printed, Pydantic would parse the signatures of `list` and `dict` again.
    if inspect_factory := getattr(_fields, "takes_validated_data_argument", None):
        vars(_fields)["takes_validated_data_argument"] = functools.cache(inspect_factory)
