"""Validates and stores the settings of the issuer, with the private CA and the ACME account."""

from __future__ import annotations

import base64
import re
from urllib.parse import urlsplit

from msgspec.structs import replace

from manager.certificates.dnssettings import change_dns
from manager.certificates.privateca import create_ca
from manager.store import Transaction, View
from pki.chain import key_to_pem, load_certificates, new_key, to_pem
from proto.errors import InvalidError
from proto.objects.certificates import (
    ACME_ACCOUNT_ID,
    ISSUER_SETTINGS_ID,
    PRIVATE_CA_ID,
    AcmeAccount,
    IssuerSettings,
    PrivateCA,
)
from proto.parsing.address import ip_of
from proto.routing.issuer import ACME, LETS_ENCRYPT, DnsChange, IssuerChange, IssuerInfo
from proto.routing.routes import ISSUERS
from proto.text import quoted

TEXT_CHARACTERS_MAX = 2048

_EMAIL = re.compile(r"[A-Za-z0-9.!$&'*+/=^_~-]{1,64}@[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)+")


def issuer_settings(view: View) -> IssuerSettings:
    """Return the settings, or their defaults."""
    return view.table(IssuerSettings).get(ISSUER_SETTINGS_ID) or IssuerSettings()


def acme_account(view: View) -> AcmeAccount | None:
    """Return the account, which exists once there has been a directory."""
    return view.table(AcmeAccount).get(ACME_ACCOUNT_ID)


def private_ca(view: View) -> PrivateCA | None:
    """Return the private CA, which exists once the proxy has been enabled."""
    return view.table(PrivateCA).get(PRIVATE_CA_ID)


def ensure_ca(tx: Transaction) -> PrivateCA:
    """Return the private CA, and create it if there is none."""
    return private_ca(tx) or tx.create(create_ca(tx.require_cluster().id, tx.now))


def issuer_info(view: View) -> IssuerInfo:
    """Describe the settings for the API."""
    settings, account = issuer_settings(view), acme_account(view) or AcmeAccount()
    return IssuerInfo(
        default=settings.default,
        email=settings.email,
        directory=settings.directory,
        challenge=settings.directory and settings.challenge,
        account=account.url if account.settings_version == settings.version else "",
        dns_server=settings.dns.server,
        dns_key_name=settings.dns.key_name,
        dns_hook=settings.dns.hook,
        dns_wait_seconds=settings.dns.wait_seconds,
        dns_provider=settings.dns.provider,
    )


def configure_issuer(tx: Transaction, change: IssuerChange) -> None:
    """Store new settings, for an administrator only: the hook runs as root on the leader.

    Raises:
        InvalidError: a value is malformed, or the values do not fit together.
    """
    old = issuer_settings(tx)
    new = changed_settings(old, change)
    ensure_ca(tx)
    if old.id in tx.table(IssuerSettings):
        tx.update(new)
    else:
        tx.create(new)
    if new.directory and acme_account(tx) is None:
        tx.create(_new_account())


def _new_account() -> AcmeAccount:
    from joserfc.jwk import ECKey  # noqa: PLC0415 -- used once in the life of a cluster

    key_pem = key_to_pem(new_key())
    return AcmeAccount(key_pem=key_pem, thumbprint=ECKey.import_key(key_pem).thumbprint())


def _given[T](value: T | None, otherwise: T) -> T:
    return otherwise if value is None else value


def changed_settings(old: IssuerSettings, change: IssuerChange) -> IssuerSettings:
    """Return the settings after a change; raises `InvalidError`."""
    dns = change.dns or DnsChange()
    texts = (change.email, change.directory, change.external_account, dns.server, dns.key, dns.hook)
    if any(len(text or "") > TEXT_CHARACTERS_MAX for text in texts):
        raise InvalidError(f"a setting of the issuer is over {TEXT_CHARACTERS_MAX} characters long")
    directory = _given(change.directory, old.directory or (LETS_ENCRYPT if change.email else ""))
    # What was given for one server does not apply to another.
    kept = old if directory == old.directory else IssuerSettings()
    default = old.default if old.directory or not directory else ACME
    key_id, key = kept.eab_key_id, kept.eab_key
    if change.external_account is not None:
        key_id, key = _external_account(change.external_account.strip())
    new = replace(
        old,
        default=_given(change.default, default),
        email=_given(change.email, old.email),
        directory=directory,
        ca_pem=_ca_pem(_given(change.certificate_authority, kept.ca_pem)),
        challenge=_given(change.challenge, old.challenge),
        eab_key_id=key_id,
        eab_key=key,
        dns=change_dns(old.dns, dns),
    )
    _check(new)
    return new


def _check(new: IssuerSettings) -> None:
    if new.default not in ISSUERS:
        raise InvalidError(f"invalid issuer {quoted(new.default)}: use {' or '.join(ISSUERS)}")
    if new.challenge not in {"http", "dns"}:
        raise InvalidError(f"invalid challenge {quoted(new.challenge)}: use http or dns")
    if new.email and not _EMAIL.fullmatch(new.email):
        raise InvalidError(f"invalid email address {quoted(new.email)}")
    if new.directory:
        _check_directory(new.directory)
    elif new.default == ACME or new.ca_pem or new.eab_key or (new.dns.is_set and not new.dns.names):
        raise InvalidError("ACME needs a server: specify --acme-email or --acme-directory")
    if new.challenge == "dns" and not new.dns.is_set:
        raise InvalidError("the challenge dns needs --dns-provider, --dns-server or --dns-hook")


def _check_directory(url: str) -> None:
    # The URL is not shown, since it may hold a password.
    error = InvalidError("the ACME directory must be an https:// URL without a user or password")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise error from None
    address = ip_of(host)
    is_local = host == "localhost" or (address is not None and address.is_loopback)
    is_secure = parts.scheme == "https" or (parts.scheme == "http" and is_local)
    is_plain = re.fullmatch(r"[!-~]+", url) and "@" not in parts.netloc
    if not (host and port != 0 and is_secure and is_plain):
        raise error


def _ca_pem(text: str) -> str:
    if not text:
        return ""
    return "".join(map(to_pem, load_certificates(text.encode(), "the CA of the ACME server")))


def _external_account(text: str) -> tuple[str, str]:
    if not text:
        return "", ""
    match = re.fullmatch(r"([!-~]+):([\w+/-]+)={0,2}", text, re.ASCII)
    if match is None or len(match[2]) % 4 == 1:
        raise InvalidError("the external account must be KEY_ID:HMAC_KEY, with the key in base 64")
    return match[1], base64.urlsafe_b64encode(base64.urlsafe_b64decode(match[2] + "==")).decode()
