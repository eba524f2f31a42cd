"""Signs the access tokens with which browsers read conversations. The tokens are JWTs, signed with HS256."""

import base64
import hmac

from .._data.formats import encode
from .._types import Json


def sign(claims: Json, key_name: str, secret: str) -> str:
    def segment(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = segment(encode({"alg": "HS256", "typ": "JWT", "kid": key_name})) + b"." + segment(encode(claims))
    return (signed + b"." + segment(hmac.digest(secret.encode(), signed, "sha256"))).decode()
