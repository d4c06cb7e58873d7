"""Verifies the ID tokens of OpenID Connect, and reads their users. Pure.

Source: OpenID Connect Core 1.0, section 3.1.3.7. A token is checked only against the keys that its
provider publishes, with an asymmetric algorithm: the headers `jwk`, `jku` and `x5u` are ignored.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from joserfc import jwk, jws
from joserfc.errors import JoseError

from manager.control.signin.external import ExternalUser, Omission
from proto.access.signin import GOOGLE_ISSUER
from proto.errors import UnauthorizedError
from proto.objects import IdentityProvider
from proto.parsing.json_text import JsonError, decode_json

CLOCK_SKEW_SECONDS = 60.0
KEYS_MAX = 32
SUBJECT_CHARACTERS_MAX = 255
_ALGORITHMS = [*(f"{kind}{bits}" for kind in ("RS", "PS", "ES") for bits in (256, 384, 512))]
_REGISTRY = jws.JWSRegistry(algorithms=_ALGORITHMS, strict_check_header=False)
# Source: OpenID Connect Core 1.0, section 5.4.
_SCOPES_OF_NAMES = {"email": "email"} | dict.fromkeys(
    ("preferred_username", "name", "nickname"), "profile"
)


def _hashed(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).decode().rstrip("=")


def challenge_of(verifier: str) -> str:
    """Return the code challenge of PKCE's method S256."""
    return _hashed(verifier)


def nonce_of(provider: IdentityProvider, challenge: str) -> str:
    """Return the nonce of a sign-in.

    It follows from the client's secret verifier. So no manager has to remember it, and a stolen
    code is useless even if the provider ignores PKCE.
    """
    return _hashed(f"{provider.id} {challenge}")


def scopes_of(provider: IdentityProvider) -> list[str]:
    """Return the scopes to request: the configured ones, and the one with the user's name."""
    of_name = _SCOPES_OF_NAMES.get(provider.username_field, "openid")
    return list(dict.fromkeys(("openid", *provider.scopes, of_name)))


def _rejected(reason: str) -> UnauthorizedError:
    return UnauthorizedError(f"sign-in failed: the provider's ID token {reason}")


def _public_keys(keys: Sequence[Mapping[str, Any]]) -> Iterator[jwk.Key]:
    for key in keys[:KEYS_MAX]:
        if key.get("kty") in {"RSA", "EC"} and key.get("use", "sig") == "sig":
            try:
                yield jwk.import_key(dict(key))
            except JoseError, ValueError, TypeError:
                continue  # One key that cannot be read must not disable the others.


def signed_claims(id_token: str, keys: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Return the claims of a token; None unless one of the keys has signed it."""
    for key in _public_keys(keys):
        try:
            payload = jws.deserialize_compact(id_token, key, registry=_REGISTRY).payload
            return decode_json(payload, dict[str, Any])
        except JoseError, JsonError, ValueError, TypeError:
            continue  # Another key may fit.
    return None


def check_claims(
    claims: Mapping[str, Any], provider: IdentityProvider, nonce: str, now: float
) -> None:
    """Reject a token that is not for this sign-in; raises `UnauthorizedError`."""
    # Google's tokens may have its issuer without the scheme.
    short = provider.url.removeprefix("https://") if provider.url == GOOGLE_ISSUER else provider.url
    if claims.get("iss") not in (provider.url, short):
        raise _rejected("has another issuer")
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    party = claims.get("azp", provider.client_id if len(audiences) == 1 else None)
    if provider.client_id not in audiences or party != provider.client_id:
        raise _rejected("is for another client")
    if claims.get("nonce") != nonce:
        raise _rejected("belongs to another sign-in")
    end, begin = claims.get("exp"), claims.get("nbf", 0)
    if not isinstance(end, int | float) or not now < end + CLOCK_SKEW_SECONDS:
        raise _rejected("has expired: check the clocks")
    if not isinstance(begin, int | float) or not begin - CLOCK_SKEW_SECONDS <= now:
        raise _rejected("is not valid yet: check the clocks")
    subject = claims.get("sub")
    if not isinstance(subject, str) or not 0 < len(subject) <= SUBJECT_CHARACTERS_MAX:
        raise _rejected("has no valid subject")


def user_in(claims: Mapping[str, Any], provider: IdentityProvider) -> ExternalUser:
    """Return the user of verified claims; raises `UnauthorizedError` if they have no name."""
    name = claims.get(provider.username_field)
    if not isinstance(name, str) or not name:
        raise _rejected(
            f"lacks the claim {provider.username_field} with the user's name: an administrator "
            "has to choose another --username-field"
        )
    if provider.username_field == "email" and claims.get("email_verified") in (False, "false"):
        raise _rejected("has an email address that is not verified")
    groups = claims.get(provider.groups_field)
    listed = groups if isinstance(groups, list) else [groups]
    names = frozenset(group for group in listed if isinstance(group, str))
    omission = _omission(claims, provider.groups_field)
    return ExternalUser(claims["sub"], name[:SUBJECT_CHARACTERS_MAX], names, omission=omission)


def _omission(claims: Mapping[str, Any], field: str) -> Omission:
    """Tell why claims do not list the user's groups; "" if they do."""
    if isinstance(claims.get(field), list | str):
        return ""
    # Source: Microsoft's reference of ID token claims, "Groups overage claim".
    elsewhere = claims.get("_claim_names")
    is_elsewhere = isinstance(elsewhere, dict) and field in elsewhere
    return (
        "overage" if is_elsewhere or (field == "groups" and claims.get("hasgroups")) else "absent"
    )
