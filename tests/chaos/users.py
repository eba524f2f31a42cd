"""Two users. The ID of each chat begins with its user's name, and a user's token is confined to that prefix."""

import base64
import hmac
import json
import time
from pathlib import Path

USERS = ("ann", "bob")
API_KEY = "the-key-of-the-backend-and-the-operators"
KEY_NAME = "pages"
KEY_SECRET = "the-secret-that-signs-the-tokens-of-pages"
# Longer than a seed, and shorter than the hour that a token may last.
TOKEN_SECONDS = 1800


def write_keys_file() -> Path:
    file = Path("keys.toml")
    file.touch(0o600)
    file.write_text(f'[{KEY_NAME}]\nsecret = "{KEY_SECRET}"\nrights = ["read"]\n')
    return file


def token_of(user: str | None) -> dict[str, str]:
    """The header with a user's token. Without a user there is none, and a request has the API key."""
    if user is None:
        return {}
    claims = {"aud": "fastpaca", "sub": user, "prefix": f"{user}/", "see": "all", "exp": time.time() + TOKEN_SECONDS}
    signed = b".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": KEY_NAME}, claims))
    signature = _encode(hmac.digest(KEY_SECRET.encode(), signed, "sha256"))
    return {"authorization": f"Bearer {signed.decode()}.{signature.decode()}"}


def _encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
