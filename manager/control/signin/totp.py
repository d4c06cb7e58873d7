"""Time-based one-time passwords as authenticator apps compute them. Pure.

Source: RFC 6238, with its defaults: SHA-1, six digits and steps of 30 s.
"""

from __future__ import annotations

import base64
import hmac
from urllib.parse import quote

from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.hotp import HOTP

from proto.world import SecureRandom

STEP_SECONDS = 30
_DIGITS = 6
_KEY_BYTES = 20


def new_secret(rng: SecureRandom) -> str:
    """Draw a key, in base32."""
    return base64.b32encode(rng.randbytes(_KEY_BYTES)).decode("ascii")


def setup_uri(secret: str, account_name: str) -> str:
    """Return the URI that an authenticator app imports."""
    return f"otpauth://totp/Swarm:{quote(account_name)}?secret={secret}&issuer=Swarm"


def code_at(secret: str, step: int) -> str:
    """Return the code of a time step."""
    # The weakness of SHA-1 does not affect its HMAC, and many apps know nothing else.
    return HOTP(base64.b32decode(secret), _DIGITS, SHA1()).generate(step).decode()  # noqa: S303


def matching_step(secret: str, code: str, now: float, *, after: int) -> int | None:
    """Return the step that a code belongs to; None if it is wrong, or not later than `after`.

    The steps before and after the present one count too, since clocks differ.
    """
    given, present = code.replace(" ", "").encode(errors="replace"), int(now // STEP_SECONDS)
    for step in range(max(present - 1, after + 1), present + 2):
        if hmac.compare_digest(given, code_at(secret, step).encode()):
            return step
    return None
