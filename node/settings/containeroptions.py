"""The options of `swarmd` with what containers get that do not choose it themselves. Pure.

They are called as in dockerd.
"""

from __future__ import annotations

import argparse
import ipaddress
import re
from collections.abc import Iterable, Mapping, Sequence

from overlay.gwbridge.ipam import AddressPools
from proto.containers.logdrivers import log_settings_of
from proto.containers.ulimits import check_ulimit
from proto.errors import InvalidError
from proto.objects import Driver, GenericResource, Ulimit
from proto.text import quoted
from worker.defaults import ContainerDefaults


def add_container_options(parser: argparse.ArgumentParser) -> None:
    """Declare the options."""
    add = parser.add_argument_group("container defaults").add_argument
    add(
        "--log-driver",
        default="",
        metavar="NAME",
        help="default logging driver (default: json-file)",
    )
    _repeated(parser, "--log-opt", "NAME=VALUE", "option for the default logging driver")
    _repeated(parser, "--default-ulimit", "NAME=SOFT[:HARD]", "default ulimit for containers")
    _repeated(parser, "--dns", "IP", "DNS server for containers (default: the node's)")
    _repeated(parser, "--dns-search", "DOMAIN", "DNS search domain for containers")
    _repeated(parser, "--dns-opt", "OPTION", "DNS option for containers, see resolv.conf(5)")
    add(
        "--icc",
        choices=("true", "false"),
        default="true",
        help=(
            "allow communication between containers on the default bridge network (default: "
            "%(default)s)"
        ),
    )
    _repeated(
        *(parser, "--default-address-pool", "base=CIDR,size=BITS"),
        "address pool for the subnets of local networks",
    )
    _repeated(parser, "--label", "NAME=VALUE", "engine label, for placement constraints")
    _repeated(
        *(parser, "--node-generic-resource", "KIND=COUNT|KIND=NAME"),
        "generic resource that services can reserve; a name that starts with /dev/ is a device "
        "that is added to the container",
    )
    _repeated(parser, "--registry-mirror", "URL", "registry mirror to try before Docker Hub")
    _repeated(
        *(parser, "--insecure-registry", "HOST[:PORT]|CIDR"),
        "registry to use without TLS verification",
    )
    add("--http-proxy", default="", metavar="URL", help="proxy for registries without TLS")
    add("--https-proxy", default="", metavar="URL", help="proxy for registries")
    add("--no-proxy", default="", metavar="LIST", help="hosts and CIDR ranges that need no proxy")


def _repeated(parser: argparse.ArgumentParser, name: str, metavar: str, text: str) -> None:
    parser.add_argument(
        name, action="append", default=[], metavar=metavar, help=f"{text}; may be repeated"
    )


def defaults_of(options: argparse.Namespace) -> ContainerDefaults:
    """Read the options about containers.

    Raises:
        InvalidError: a value is not valid; the message names the option.
    """
    log = None
    if options.log_driver or options.log_opt:
        log = Driver(name=options.log_driver, options=dict(_pairs("--log-opt", options.log_opt)))
        log_settings_of(log)
    for server in options.dns:
        try:
            ipaddress.ip_address(server)
        except ValueError:
            raise InvalidError(f"--dns {quoted(server)}: not a valid IP address") from None
    return ContainerDefaults(
        log=log,
        ulimits=tuple(map(_ulimit, options.default_ulimit)),
        nameservers=tuple(options.dns),
        search_domains=tuple(options.dns_search),
        dns_options=tuple(options.dns_opt),
    )


def labels_of(texts: Sequence[str]) -> Mapping[str, str]:
    """Read the engine's labels; a value may be missing.

    Raises:
        InvalidError: a label has no name.
    """
    return dict(_pairs("--label", [text if "=" in text else f"{text}=" for text in texts]))


def generic_of(texts: Sequence[str]) -> tuple[GenericResource, ...]:
    """Read the node's user-defined resources: of each kind one count, or some names.

    Raises:
        InvalidError: a kind has both, or one of them twice.
    """
    found: dict[str, list[str]] = {}
    for kind, value in _pairs("--node-generic-resource", texts):
        found.setdefault(kind.strip(), []).append(value.strip())
    for kind, values in found.items():
        is_set = len(set(values)) == len(values) and not any(map(_is_number, values))
        if not kind or not all(values) or (not is_set and len(values) > 1):
            raise InvalidError(
                f"--node-generic-resource: {quoted(kind)} needs either one count, such as gpu=2, "
                "or distinct names, such as gpu=first and gpu=second"
            )
    return tuple(
        GenericResource(kind=kind, value=value, is_named=not _is_number(value))
        for kind, values in sorted(found.items())
        for value in values
    )


def _is_number(text: str) -> bool:
    return re.fullmatch(r"[0-9]{1,9}", text) is not None


def pools_of(texts: Sequence[str]) -> AddressPools:
    """Read where subnets come from.

    Raises:
        InvalidError: a pool is malformed, or smaller than its subnets.
    """
    pools = []
    for text in texts:
        fields = dict(_pairs("--default-address-pool", text.split(",")))
        try:
            base, size = ipaddress.IPv4Network(fields.get("base", "")), int(fields.get("size", ""))
        except ValueError:
            raise InvalidError(
                f"--default-address-pool {quoted(text)}: expected an IPv4 network and a size, "
                "such as base=10.10.0.0/16,size=24"
            ) from None
        pools.append((base, size))
    return AddressPools.of(pools)


def _pairs(option: str, texts: Iterable[str]) -> Iterable[tuple[str, str]]:
    for text in texts:
        name, separator, value = text.partition("=")
        if not name or not separator:
            raise InvalidError(f"{option} {quoted(text)}: expected NAME=VALUE")
        yield name, value


def _ulimit(text: str) -> Ulimit:
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    try:
        limit = Ulimit(name=name.lower(), soft=int(soft), hard=int(hard or soft))
    except ValueError:
        raise InvalidError(
            f"--default-ulimit {quoted(text)}: expected NAME=SOFT[:HARD], such as nofile=1024:2048"
        ) from None
    check_ulimit(limit.name, limit.soft, limit.hard)
    return limit
