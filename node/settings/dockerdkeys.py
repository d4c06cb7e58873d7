"""Translates a configuration file into options: the daemon's own, and the keys of dockerd. Pure.

So `swarmd --config-file /etc/docker/daemon.json` has the effect that somebody expects who comes
from Docker. Keys that mean nothing here are returned by name, for the log. Those that would confine
containers more are refused, since nobody may believe that they hold.

Source: Docker's reference of `dockerd`, "Daemon configuration file".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

import msgspec

from node.settings.proxies import Proxies
from proto.errors import InvalidError, reason_of
from proto.objects import ALL_ADDRESSES
from proto.text import decode_text, did_you_mean, quoted

# Keys that have another name on the command line, with a list of values.
_LISTS = {
    "dns": "dns",
    "dns-opts": "dns-opt",
    "dns-search": "dns-search",
    "hosts": "host",
    "insecure-registries": "insecure-registry",
    "labels": "label",
    "node-generic-resources": "node-generic-resource",
    "registry-mirrors": "registry-mirror",
}
# Options that are repeated, with a key of another form than a list of their texts.
_PLURALS = {
    "default-address-pool": "default-address-pools",
    "default-ulimit": "default-ulimits",
    "log-opt": "log-opts",
}
_RENAMED = {"swarm-default-advertise-addr": "default-advertise-addr"}
_SWITCHED_ON = {"host-firewall": "auto", "audit-level": "changes"}
"""What `true` means for the options that `false` turns off."""
_WITHOUT_EFFECT = frozenset(
    [
        "allow-direct-routing",
        "allow-nondistributable-artifacts",
        "api-cors-header",
        "bip6",
        "bridge",
        "bridge-accept-fwmark",
        "builder",
        "cluster-advertise",
        "cluster-store",
        "cluster-store-opts",
        "containerd",
        "containerd-namespace",
        "containerd-plugin-namespace",
        "cpu-rt-period",
        "cpu-rt-runtime",
        "data-root",
        "default-cgroupns-mode",
        "default-gateway",
        "default-gateway-v6",
        "default-network-opts",
        "default-shm-size",
        "exec-opts",
        "exec-root",
        "experimental",
        "features",
        "firewall-backend",
        "fixed-cidr",
        "fixed-cidr-v6",
        "host-gateway-ip",
        "host-gateway-ips",
        "init",
        "init-path",
        "ip-forward",
        "ip-forward-no-drop",
        "ip-masq",
        "ip6tables",
        "iptables",
        "ipv6",
        "isolation",
        "log-format",
        "max-concurrent-downloads",
        "max-concurrent-uploads",
        "max-download-attempts",
        "mtu",
        "network-control-plane-mtu",
        "oom-score-adjust",
        "pidfile",
        "raw-logs",
        "rootless",
        "runtimes",
        "shutdown-timeout",
        "storage-driver",
        "storage-opts",
        "userland-proxy",
        "userland-proxy-path",
    ]
)
_CONFINING = frozenset(
    [
        "authorization-plugins",
        "no-new-privileges",
        "seccomp-profile",
        "selinux-enabled",
        "tls",
        "tlscacert",
        "tlscert",
        "tlskey",
        "tlsverify",
    ]
)
# This node has one of them.
_RUNTIMES = frozenset({"runc", "crun", "io.containerd.runc.v2"})


class _Ulimit(msgspec.Struct, rename="pascal"):
    soft: int = -1
    hard: int = -1


class _Pool(msgspec.Struct):
    base: str
    size: int


def key_of(option: str) -> str:
    """Return the key of a configuration file for a long option without its dashes."""
    lists = {name: key for key, name in _LISTS.items()}
    return _PLURALS.get(option) or lists.get(option, option)


def arguments_of(
    text: bytes, *, is_toml: bool = False, options: Collection[str] | None = None
) -> tuple[list[str], tuple[str, ...]]:
    """Write the options of a configuration file, in JSON or TOML, as a command line.

    Args:
        text: the content of the file.
        is_toml: whether the file is TOML instead of JSON.
        options: the daemon's long options without their dashes; None accepts any key.

    Returns:
        The command line, and the keys that have no effect: some of dockerd's, and unknown ones
        that are set to false.

    Raises:
        InvalidError: the text is malformed, a value has the wrong kind, or a key is unknown or
            refused.
    """
    form = "TOML file" if is_toml else "JSON object"
    text = _as_utf8(text, form)
    try:
        if is_toml:
            text = msgspec.json.encode(msgspec.toml.decode(text))
        keys = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidError(f"not a {form} of options: {reason_of(error)}") from error
    arguments: list[str] = []
    ignored = []
    for key, raw in keys.items():
        if key in _WITHOUT_EFFECT:
            ignored.append(key)
            continue
        if options is not None and key not in {*options, *_DOCKERD_KEYS}:
            if bytes(raw) != b"false":
                known = {*map(key_of, options), *_DOCKERD_KEYS}
                raise InvalidError(f"unknown key {quoted(key)}{did_you_mean(key, known)}")
            ignored.append(key)
            continue
        try:
            arguments += _options(key, raw)
        except (msgspec.ValidationError, UnicodeDecodeError) as error:
            raise InvalidError(f"not a {form} of options: {key}: {reason_of(error)}") from error
    return arguments, tuple(ignored)


def _as_utf8(data: bytes, form: str) -> bytes:
    """Return a file that may have a byte order mark as plain UTF-8."""
    try:
        return decode_text(data).encode()
    except ValueError as error:
        raise InvalidError(f"not a {form} of options: {error}") from error


def _options(key: str, raw: msgspec.Raw) -> Iterator[str]:
    """Yield the options for one key."""
    if key in _READERS:
        yield from _READERS[key](raw)
    elif key in _LISTS:
        for one in msgspec.json.decode(raw, type=tuple[str, ...]):
            yield f"--{_LISTS[key]}={one}"
    elif key in _CONFINING:
        if msgspec.json.decode(raw):
            raise InvalidError(
                f"{quoted(key)} is a security setting that this version of Swarm does not "
                "support: remove the key if you can do without it"
            )
    else:
        value: bool | float | str = msgspec.json.decode(raw, type=bool | int | float | str)
        name = _RENAMED.get(key, key)
        if key in _SWITCHED_ON and isinstance(value, bool):
            value = _SWITCHED_ON[key] if value else "off"
        if value is True:
            yield f"--{name}"
        elif value is not False:
            yield f"--{name}={value}"


def _log_options(raw: msgspec.Raw) -> Iterator[str]:
    for name, value in msgspec.json.decode(raw, type=dict[str, str]).items():
        yield f"--log-opt={name}={value}"


def _ulimits(raw: msgspec.Raw) -> Iterator[str]:
    for name, one in msgspec.json.decode(raw, type=dict[str, _Ulimit]).items():
        yield f"--default-ulimit={name}={one.soft}:{one.hard}"


def _pools(raw: msgspec.Raw) -> Iterator[str]:
    for one in msgspec.json.decode(raw, type=tuple[_Pool, ...]):
        yield f"--default-address-pool=base={one.base},size={one.size}"


def _proxies(raw: msgspec.Raw) -> Iterator[str]:
    for name, value in msgspec.to_builtins(msgspec.json.decode(raw, type=Proxies)).items():
        if value:
            yield f"--{name}={value}"


def _is_open(raw: msgspec.Raw) -> Iterator[str]:
    yield f"--icc={'true' if msgspec.json.decode(raw, type=bool) else 'false'}"


def _live_restore(raw: msgspec.Raw) -> Iterator[str]:
    if not msgspec.json.decode(raw, type=bool):
        raise InvalidError(
            '"live-restore" cannot be turned off: containers always keep running when the daemon '
            "stops"
        )
    yield from ()


def _log_level(raw: msgspec.Raw) -> Iterator[str]:
    if msgspec.json.decode(raw, type=str) == "debug":
        yield "--debug"


def _runtime(raw: msgspec.Raw) -> Iterator[str]:
    name = msgspec.json.decode(raw, type=str)
    if name not in _RUNTIMES:
        raise InvalidError(
            f'"default-runtime": only crun and runc are supported, and {quoted(name)} may isolate '
            "containers more strictly: remove the key if you can do without it"
        )
    yield from ()


def _publishing_address(raw: msgspec.Raw) -> Iterator[str]:
    address = msgspec.json.decode(raw, type=str)
    if address not in {ALL_ADDRESSES, "::"}:
        raise InvalidError(
            '"ip" is not supported: ports would be published on all addresses of this node, not '
            f"only on {quoted(address)}: remove the key, and publish ports with -p "
            f"{address}:8080:80"
        )
    yield from ()


_READERS: Mapping[str, Callable[[msgspec.Raw], Iterator[str]]] = {
    "default-address-pools": _pools,
    "default-ulimits": _ulimits,
    "default-runtime": _runtime,
    "icc": _is_open,
    "ip": _publishing_address,
    "live-restore": _live_restore,
    "log-level": _log_level,
    "log-opts": _log_options,
    "proxies": _proxies,
}
_DOCKERD_KEYS = frozenset({*_READERS, *_LISTS, *_RENAMED, *_CONFINING, *_WITHOUT_EFFECT})
