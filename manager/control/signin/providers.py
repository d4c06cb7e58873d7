"""Validates and stores identity providers. Pure."""

from __future__ import annotations

from urllib.parse import urlsplit

from msgspec.structs import replace

from manager.control.access.administrators import keep_administrator
from manager.control.consequences.check import describe_refusal, is_obstacle
from manager.control.signin.external import accounts_of, withdraw
from manager.store import Transaction, View
from pki.chain import load_certificates, to_pem
from proto.access.signin import LOCAL_PROVIDER
from proto.errors import InvalidError, NotFoundError, ResourceExhaustedError
from proto.objects import IdentityProvider
from proto.parsing.address import ip_of
from proto.parsing.names import check_name
from proto.services.consequences import Consent, Consequence, Grade, Harm
from proto.text import printable, quoted

PROVIDERS_MAX = 16
VALIDITY_SECONDS_DEFAULT = 3600.0
VALIDITY_SECONDS_MIN = 10.0
VALIDITY_SECONDS_MAX = 86_400.0
SETTING_CHARACTERS_MAX = 2048
ALLOWED_GROUPS_MAX = 100
_PUBLIC_HOSTS = frozenset(
    {"accounts.google.com", "appleid.apple.com", "codeberg.org", "gitea.com", "gitlab.com"}
)
"""The issuers at which anybody can register."""

_DEFAULTS: dict[str, dict[str, object]] = {
    "oidc": {
        "scopes": ("profile", "email"),
        "username_field": "preferred_username",
        "groups_field": "groups",
    },
    "ldap": {
        "user_filter": "(uid={username})",
        "group_filter": "(|(member={dn})(uniqueMember={dn})(memberUid={username}))",
        "username_field": "uid",
        "groups_field": "cn",
    },
}
_ONLY_FOR = {
    "oidc": ("client_id", "scopes"),
    "ldap": ("bind_dn", "user_base", "user_filter", "group_base", "group_filter"),
}


def find_provider(view: View, reference: str) -> IdentityProvider:
    """Return the provider with this name or ID; raises `NotFoundError`."""
    row = view.providers.get(reference) or next(view.providers.find("name", reference), None)
    if row is None:
        message = f"identity provider {printable(reference, 100)} not found"
        raise NotFoundError("provider", reference, message)
    return row


def is_loopback_url(url: str) -> bool:
    """Tell whether a URL is plain HTTP to this machine."""
    host = _host_of(url, ("http",))
    address = ip_of(host)
    return host == "localhost" or (address is not None and address.is_loopback)


def is_https_url(url: str) -> bool:
    """Tell whether a text is an HTTPS URL without credentials."""
    return bool(_host_of(url, ("https",)))


def _host_of(url: str, schemes: tuple[str, ...]) -> str:
    """Return the host of a well-formed URL with one of some schemes; otherwise ""."""
    try:
        parts = urlsplit(url)
        is_plain = parts.port != 0 and "@" not in parts.netloc and not parts.fragment
    except ValueError:
        return ""
    is_clean = url.isascii() and url.isprintable() and not set(url) & set(" \\")
    return (parts.hostname or "") if is_plain and is_clean and parts.scheme in schemes else ""


def completed(asked: IdentityProvider) -> IdentityProvider:
    """Return a provider with the defaults of its type.

    Raises:
        InvalidError: a setting is missing or malformed. The message never has the secret.
    """
    check_name("identity provider", asked.name)
    if asked.name.lower() == LOCAL_PROVIDER:
        raise InvalidError(f"the name {LOCAL_PROVIDER} stands for the cluster's own accounts")
    if asked.kind not in _DEFAULTS:
        raise InvalidError(f"invalid provider type {quoted(asked.kind[:100])}: use oidc or ldap")
    for kind, fields in _ONLY_FOR.items():
        for field in fields:
            if kind != asked.kind and getattr(asked, field):
                raise InvalidError(f"{field.replace('_', '-')} is only for {kind} providers")
    defaults = {"validity_seconds": VALIDITY_SECONDS_DEFAULT, **_DEFAULTS[asked.kind]}
    row = replace(asked, **{key: getattr(asked, key) or value for key, value in defaults.items()})
    _check_sizes(row)
    (_check_oidc if row.kind == "oidc" else _check_ldap)(row)
    if not row.ca_pem:
        return row
    roots = load_certificates(row.ca_pem.encode(), "the provider's CA")
    return replace(row, ca_pem="".join(map(to_pem, roots)))


def _check_sizes(row: IdentityProvider) -> None:
    if not VALIDITY_SECONDS_MIN <= row.validity_seconds <= VALIDITY_SECONDS_MAX:
        raise InvalidError("the validity of a sign-in must be between 10s and 24h")
    if max(len(row.allowed_groups), len(row.scopes)) > ALLOWED_GROUPS_MAX:
        raise InvalidError(f"a provider can have at most {ALLOWED_GROUPS_MAX} groups or scopes")
    values = [getattr(row, field) for field in row.__struct_fields__ if field != "ca_pem"]
    texts = [
        value for value in (*values, *row.allowed_groups, *row.scopes) if isinstance(value, str)
    ]
    if max(map(len, texts)) > SETTING_CHARACTERS_MAX:
        raise InvalidError(
            f"a provider's setting is longer than {SETTING_CHARACTERS_MAX} characters"
        )


def _check_oidc(row: IdentityProvider) -> None:
    if "?" in row.url or not (is_https_url(row.url) or is_loopback_url(row.url)):
        raise InvalidError(
            "invalid issuer: use an https:// URL without credentials or a query; http:// is only "
            "allowed for a loopback address"
        )
    if not row.client_id:
        raise InvalidError("an OIDC provider needs a client ID")


def _check_ldap(row: IdentityProvider) -> None:
    if not _host_of(row.url, ("ldap", "ldaps")) or urlsplit(row.url).path.strip("/"):
        raise InvalidError(
            "invalid LDAP URL: use ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS"
        )
    if not row.user_base:
        raise InvalidError("an LDAP provider needs the base DN of its users")
    if bool(row.bind_dn) != bool(row.secret):
        raise InvalidError("specify both a bind DN and its password, or neither")
    if "{username}" not in row.user_filter:
        raise InvalidError("the user filter must contain {username}")
    if "{username}" not in row.group_filter and "{dn}" not in row.group_filter:
        raise InvalidError("the group filter must contain {dn} or {username}")


def refuse_open_sign_in(
    view: View, old: IdentityProvider | None, new: IdentityProvider, consent: Consent
) -> None:
    """Raise `ConsequencesError` if a change lets anybody on the internet create an account."""
    if not _is_open(new) or (old is not None and _is_open(old)):
        return
    text = (
        f"everybody with an account at {urlsplit(new.url).hostname} could sign in and deploy: "
        "admit only your own with --allow-group"
    )
    found = Consequence(Harm.OPEN_SIGN_IN, Grade.REFUSAL, text)
    if is_obstacle(view, consent, found):
        raise describe_refusal(f"identity provider {new.name}", [found])


def _is_open(row: IdentityProvider) -> bool:
    return not row.allowed_groups and urlsplit(row.url).hostname in _PUBLIC_HOSTS


def create_provider(tx: Transaction, row: IdentityProvider) -> None:
    """Store a new provider, unless an earlier attempt has.

    Raises:
        NameConflictError: another one has the name.
        ResourceExhaustedError: there are too many.
    """
    if row.id in tx.providers:
        return
    if len(tx.providers) >= PROVIDERS_MAX:
        raise ResourceExhaustedError(f"the limit of {PROVIDERS_MAX} identity providers is reached")
    tx.create(row)


def check_update(old: IdentityProvider, new: IdentityProvider) -> None:
    """Reject a change after which other people could sign in to the provider's accounts.

    Raises:
        InvalidError: the name, the type or the issuer differs.
    """
    if (old.name, old.kind) != (new.name, new.kind) or (old.kind == "oidc" and old.url != new.url):
        raise InvalidError(
            "a provider's name, type and issuer identify its users and cannot be changed: create "
            "another provider"
        )


def update_provider(tx: Transaction, row: IdentityProvider) -> None:
    """Replace a provider. A shorter validity also applies to users who are signed in."""
    tx.update(row)
    tx.allow_parts()
    until = tx.now + row.validity_seconds
    for account in accounts_of(tx, row.id):
        if account.verified_until > until:
            tx.update(replace(account, verified_until=until))


def remove_provider(tx: Transaction, reference: str) -> None:
    """Remove a provider. Its users keep their accounts and objects, and lose their access."""
    row = find_provider(tx, reference)
    tx.allow_parts()
    accounts = list(accounts_of(tx, row.id))
    for account in accounts:
        withdraw(tx, account)
    for account in accounts:
        keep_administrator(tx, account)
    tx.delete(IdentityProvider, row.id)
