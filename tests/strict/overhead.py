"""Removes CPU time that no test needs, for these tests and those of the Python package."""

import gc
import os
import ssl


def reduce_overhead() -> None:
    # Collections visit the many objects of the frameworks, so they are made rare.
    gc.set_threshold(50_000, 20, 1_000)
    # Each client of an SDK, and each Node process, would parse the root certificates. No test uses TLS.
    ssl.SSLContext.load_verify_locations = lambda *_, **__: None
    os.environ.pop("NODE_EXTRA_CA_CERTS", None)
