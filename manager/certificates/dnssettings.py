"""Validates the settings for DNS records. Pure."""

from __future__ import annotations

import re

from msgspec.structs import replace

from proto.errors import InvalidError
from proto.objects.certificates import DnsSettings
from proto.parsing.address import ip_of, join_port, split_port
from proto.routing.issuer import DnsChange
from proto.routing.routes import parse_host
from proto.text import quoted

DNS_WAIT_SECONDS_MAX = 3600
SERVER_WAIT_SECONDS, OTHER_WAIT_SECONDS = 10.0, 30.0
NAMES_MAX = 10
TTL_SECONDS_MAX = 3600
CREDENTIALS_MAX = 20

_DNS_PORT = 53
_WAYS = "--dns-provider, --dns-server or --dns-hook"
_WORD = re.compile(r"[a-z][a-z0-9_]{0,63}")
_ALGORITHMS = ("hmac-sha256", "hmac-sha384", "hmac-sha512", "hmac-sha224", "hmac-sha1")
_KEY_NAME = re.compile(r"(?=.{1,253}$)[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)
_BASE64 = re.compile(r"(?=.)([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")


def change_dns(old: DnsSettings, change: DnsChange) -> DnsSettings:
    """Return the settings after a change; raises `InvalidError`, which shows no secret."""
    new = _change_way(old, change)
    given = old.names if change.names is None else filter(None, change.names)
    names = tuple(dict.fromkeys(map(parse_host, given)))
    ttl = old.ttl_seconds if change.ttl_seconds is None else change.ttl_seconds
    if len(names) > NAMES_MAX:
        raise InvalidError(f"at most {NAMES_MAX} names can be kept: use a wildcard, or CNAMEs")
    if names and not (new.server or new.provider):
        raise InvalidError('--dns-name needs --dns-provider or --dns-server; "" means no names')
    if not 1 <= ttl <= TTL_SECONDS_MAX:
        raise InvalidError(f"the TTL must be from 1 to {TTL_SECONDS_MAX} s")
    if not new.is_set:
        if change.wait_seconds is not None:
            raise InvalidError(f"--dns-wait needs {_WAYS}")
        return new
    is_same_way = (bool(old.server), bool(old.hook)) == (bool(new.server), bool(new.hook))
    wait = SERVER_WAIT_SECONDS if new.server else OTHER_WAIT_SECONDS
    wait = old.wait_seconds if is_same_way and old.is_set else wait
    wait = wait if change.wait_seconds is None else change.wait_seconds
    if not 0 <= wait <= DNS_WAIT_SECONDS_MAX:
        raise InvalidError(f"the wait for DNS records must be from 0 to {DNS_WAIT_SECONDS_MAX} s")
    new = replace(new, wait_seconds=wait, names=names, ttl_seconds=int(ttl))
    if needs_trial(old, new) and not (names or new.zone):
        raise InvalidError(
            'without --dns-name, the credentials need a zone for their trial: zone = "example.com"'
        )
    return new


def needs_trial(old: DnsSettings, new: DnsSettings) -> bool:
    """Tell whether new settings have to prove that they can write records."""
    if not (new.provider or new.names):
        return False
    same = replace(old, wait_seconds=new.wait_seconds, names=new.names, ttl_seconds=new.ttl_seconds)
    return (
        same != new
        or (old.ttl_seconds != new.ttl_seconds and bool(new.names))
        or not set(new.names) <= set(old.names)
    )


def _change_way(old: DnsSettings, change: DnsChange) -> DnsSettings:
    """Return the server, hook or provider. Naming one replaces the others."""
    given = (change.server, change.hook, change.provider)
    if sum(map(bool, given)) > 1:
        raise InvalidError(f"specify only one of {_WAYS}")
    kept = DnsSettings() if any(given) else old
    server, hook, provider = (
        former if value is None else value
        for value, former in zip(given, (kept.server, kept.hook, kept.provider), strict=True)
    )
    if change.key and not server:
        raise InvalidError("a TSIG key needs --dns-server")
    if change.credentials and not provider:
        raise InvalidError("--dns-credentials needs --dns-provider")
    if provider:
        return _change_provider(old, provider, change.credentials)
    if hook and not (hook.startswith("/") and hook.isprintable()):
        raise InvalidError(f"the DNS hook {quoted(hook)} must be an absolute path")
    if not server:
        return DnsSettings(hook=hook)
    host, port = split_port(server, "DNS server", default=_DNS_PORT)
    server = join_port(host if ip_of(host) else parse_host(host), port)
    key = old.key_name, old.key_algorithm, old.key_secret
    if change.key is not None:
        key = read_tsig_key(change.key)
    elif not old.key_secret:
        raise InvalidError("--dns-server needs a TSIG key: specify --dns-key-file")
    return DnsSettings(server, *key)


def _change_provider(old: DnsSettings, provider: str, given: dict[str, str] | None) -> DnsSettings:
    if not _WORD.fullmatch(provider):
        raise InvalidError(f"invalid DNS provider {quoted(provider)}: use one such as cloudflare")
    if given is None and provider != old.provider:
        raise InvalidError("--dns-provider needs --dns-credentials")
    items = (old.credentials if given is None else given).items()
    credentials = {key.replace("-", "_"): value for key, value in items if value}
    if len(credentials) > CREDENTIALS_MAX or not all(map(_WORD.fullmatch, credentials)):
        raise InvalidError('the credentials must be options such as auth_token = "..."')
    if "zone" in credentials:
        credentials["zone"] = parse_host(credentials["zone"])
    return DnsSettings(provider=provider, credentials=credentials)


def read_tsig_key(text: str) -> tuple[str, str, str]:
    """Return the name, algorithm and secret of a key; the `InvalidError` shows none of them."""
    text = re.sub(r"(?m)^\s*(#|//).*$", "", text).strip()
    if statement := re.fullmatch(r'key\s+"?([^\s"{]+)"?\s*\{([^{}]*)\}\s*;?', text):
        fields = dict(re.findall(r'(algorithm|secret)\s+"?([^\s";]+)"?\s*;', statement[2]))
        algorithm, name = fields.get("algorithm", ""), statement[1]
        secret = fields.get("secret", "")
    else:
        rest, _, secret = text.rpartition(":")
        algorithm, _, name = rest.rpartition(":")
    if not _KEY_NAME.fullmatch(name) or not _BASE64.fullmatch(secret):
        raise InvalidError(
            "the TSIG key must be one key as tsig-keygen prints it, or [ALGORITHM:]NAME:SECRET"
        )
    algorithm = algorithm.lower() or _ALGORITHMS[0]
    if algorithm not in _ALGORITHMS:
        raise InvalidError(f"the algorithm of the TSIG key must be one of {', '.join(_ALGORITHMS)}")
    return name, algorithm, secret
