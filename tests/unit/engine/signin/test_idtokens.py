"""The checks of OIDC's ID tokens, and TOTP's codes."""

import base64
import hmac
import json

import msgspec
import pytest
from joserfc import jwk, jwt

from engine.signin.idtokens import challenge_of, check_claims, scopes_of, signed_claims, user_in
from manager.control.signin.external import ExternalUser, account_name
from manager.control.signin.totp import code_at, matching_step
from proto.access.signin import GOOGLE_ISSUER
from proto.access.subjects import check_subject_name
from proto.errors import UnauthorizedError
from proto.objects import IdentityProvider

PROVIDER = IdentityProvider(
    id="p", url="https://sso.example", client_id="swarm", username_field="email", groups_field="g"
)
CLAIMS = {"iss": PROVIDER.url, "aud": "swarm", "sub": "u", "nonce": "n", "exp": 1000}
KEY = jwk.ECKey.generate_key()
PUBLIC = KEY.as_dict(private=False)


def encoded(data):
    """Return a part of a token."""
    data = data if isinstance(data, bytes) else json.dumps(data).encode()
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def test_only_a_published_asymmetric_key_signs():
    """Keys that cannot be read are passed over."""
    keys = [{"kty": "RSA"}, {"kty": "oct", "k": encoded(b"k" * 32)}, PUBLIC]
    good = jwt.encode({"alg": "ES256"}, CLAIMS, KEY)
    assert signed_claims(good, keys) == CLAIMS
    signed = f"{encoded({'alg': 'HS256'})}.{encoded(CLAIMS)}"
    header, _, signature = good.split(".")
    for token in (
        f"{encoded({'alg': 'none'})}.{encoded(CLAIMS)}.",
        *(
            f"{signed}.{encoded(hmac.digest(secret, signed.encode(), 'sha256'))}"
            for secret in (b"k" * 32, KEY.as_pem(private=False))
        ),
        f"{header}.{encoded(CLAIMS | {'sub': 'root'})}.{signature}",
        *(f"{encoded(odd)}.{encoded(CLAIMS)}.{signature}" for odd in ([], {}, {"alg": []}, "alg")),
        *("", "a.b.c", "\u00e9.."),
    ):
        assert signed_claims(token, keys) is None


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"iss": "https://sso.example/"}, "another issuer"),
        ({"aud": "swarm2"}, "another client"),
        ({"aud": ["swarm", "other"]}, "another client"),
        ({"azp": "other"}, "another client"),
        ({"nonce": None}, "another sign-in"),
        ({"exp": 900}, "expired"),
        ({"exp": None}, "expired"),
        ({"nbf": 2000}, "not valid yet"),
        ({"sub": ""}, "no valid subject"),
    ],
)
def test_token_for_something_else_is_rejected(change, reason):
    """Several audiences need the authorized party."""
    check_claims(CLAIMS | {"aud": ["swarm", "other"], "azp": "swarm"}, PROVIDER, "n", 999)
    with pytest.raises(UnauthorizedError, match=reason):
        check_claims(CLAIMS | change, PROVIDER, "n", 999)


def test_unverified_email_is_no_name():
    """A single group may be a text."""
    claims = CLAIMS | {"email": "a@example.org", "g": "web"}
    assert user_in(claims, PROVIDER) == ExternalUser("u", "a@example.org", frozenset({"web"}))
    with pytest.raises(UnauthorizedError, match="not verified"):
        user_in(claims | {"email_verified": False}, PROVIDER)


def test_only_google_may_omit_the_scheme_of_its_issuer():
    """It documents both forms."""
    google = msgspec.structs.replace(PROVIDER, url=GOOGLE_ISSUER)
    check_claims(CLAIMS | {"iss": "accounts.google.com"}, google, "n", 999)
    with pytest.raises(UnauthorizedError, match="another issuer"):
        check_claims(CLAIMS | {"iss": "sso.example"}, PROVIDER, "n", 999)


def test_scope_with_the_name_is_always_requested():
    """Okta, for one, needs the scope `groups`."""
    provider = msgspec.structs.replace(PROVIDER, scopes=("groups",))
    assert scopes_of(provider) == ["openid", "groups", "email"]
    provider = msgspec.structs.replace(provider, username_field="preferred_username")
    assert scopes_of(provider) == ["openid", "groups", "profile"]


def test_names_with_other_characters_get_distinct_accounts():
    """None of them takes the plain name."""
    names = ("jose", "jos\u00e9", "jos\u00e8", "Jo Se", "a_b#EXT#@c", "\u674e", "\u00e9" * 200)
    accounts = [account_name(name) for name in names]
    for account in accounts:
        check_subject_name("user", account)
    assert (accounts[0], accounts[1][:5], len(set(accounts))) == ("jose", "jose-", len(names))


def test_values_of_the_rfcs():
    """RFC 7636, appendix B, and RFC 6238, appendix B."""
    verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk"
    assert challenge_of(verifier) == "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"
    secret = base64.b32encode(b"12345678901234567890").decode()
    assert code_at(secret, 1111111109 // 30) == "081804"
    steps = [matching_step(secret, "287 082", now, after=0) for now in (0, 59, 89, 90)]
    assert steps == [1, 1, 1, None]
    assert matching_step(secret, "287082", 59, after=1) is None
