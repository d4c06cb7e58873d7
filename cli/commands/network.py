"""The commands of `swarm network`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.nodeflag import with_node
from cli.connection.transport import filters, quoted
from cli.errors import CommandError
from cli.parsing.flags import Flag, Flags, grouped, signed
from cli.parsing.keyvalues import as_mapping, label
from cli.program import Console, Spec

ID_LENGTH = 12


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.network import VIEW, network_rows  # noqa: PLC0415 -- only here

    found = console.engine.get("/networks", {"filters": common.filters_of(flags)})
    rows = network_rows(found, truncate=not flags.is_on("no-trunc"))
    common.show(console, flags, VIEW, rows)


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.output.shapes import NETWORK  # noqa: PLC0415 -- only here

    query = {"verbose": "true" if flags.is_on("verbose") else None}
    common.inspect_all(
        console,
        flags,
        arguments,
        lambda name: console.engine.get(f"/networks/{quoted(name)}", query),
        NETWORK,
    )


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    # Settings for several networks are those of a node, and so are the networks made from them.
    is_own = flags.is_on("config-only") or bool(flags.text("config-from"))
    body = {
        "Name": arguments[0],
        "Driver": flags.get("driver", "bridge" if is_own else "overlay"),
        "Scope": flags.text("scope"),
        "Internal": flags.is_on("internal"),
        "Attachable": flags.is_on("attachable"),
        "Ingress": flags.is_on("ingress"),
        "ConfigOnly": flags.is_on("config-only"),
        "ConfigFrom": {"Network": flags.text("config-from")},
        "EnableIPv4": flags.get("ipv4", True),
        "EnableIPv6": flags.is_on("ipv6"),
        "IPAM": {
            "Driver": flags.get("ipam-driver", "default"),
            "Options": as_mapping(flags.many("ipam-opt")),
            "Config": address_plan(
                flags.many("subnet"),
                flags.many("ip-range"),
                flags.many("gateway"),
                as_mapping(flags.many("aux-address")),
            ),
        },
        "Options": as_mapping(flags.many("opt")),
        "Labels": as_mapping(flags.many("label")),
    }
    answer = console.engine.post("/networks/create", body)
    common.print_warnings(console, answer)
    console.line(answer["Id"])


def address_plan(
    subnets: Iterable[str], ranges: Iterable[str], gateways: Iterable[str], aux: dict[str, str]
) -> list[dict[str, Any]]:
    """Assign each range, gateway and reserved address to the subnet that contains it.

    Raises:
        CommandError: an address is in none of the subnets, or a subnet has two ranges or gateways.
    """
    plan: list[dict[str, Any]] = [{"Subnet": text} for text in _words(subnets)]
    for field, what, given in (("IPRange", "range", ranges), ("Gateway", "gateway", gateways)):
        for text in _words(given):
            entry = _entry_of(plan, what, text)
            if field in entry:
                raise CommandError(f"cannot configure multiple {what}s on the same subnet")
            entry[field] = text
    for name, text in aux.items():
        _entry_of(plan, "aux-address", text).setdefault("AuxiliaryAddresses", {})[name] = text
    return plan


def _words(given: Iterable[str]) -> list[str]:
    return [word for text in given for word in text.split(",")]


def _entry_of(plan: list[dict[str, Any]], what: str, text: str) -> dict[str, Any]:
    import ipaddress  # noqa: PLC0415 -- only here, and it takes time

    try:
        address = ipaddress.ip_interface(text).ip
        for entry in plan:
            if address in ipaddress.ip_network(entry["Subnet"], strict=False):
                return entry
    except ValueError as error:
        raise CommandError(f"invalid {what} or subnet: {error}") from error
    raise CommandError(f"no matching subnet for {what} {text}")


def _connect(console: Console, flags: Flags, arguments: list[str]) -> None:
    network, container = arguments
    addresses = {
        "IPv4Address": flags.text("ip"),
        "IPv6Address": flags.text("ip6"),
        "LinkLocalIPs": flags.many("link-local-ip"),
    }
    settings = {
        "Aliases": flags.many("alias"),
        "DriverOpts": as_mapping(flags.many("driver-opt")),
        "GwPriority": flags.get("gw-priority", 0),
        "IPAMConfig": addresses if any(addresses.values()) else None,
        "Links": flags.many("link"),
    }
    body = {"Container": container, "EndpointConfig": settings}
    console.engine.post(f"/networks/{quoted(network)}/connect", body)


def _disconnect(console: Console, flags: Flags, arguments: list[str]) -> None:
    network, container = arguments
    body = {"Container": container, "Force": flags.is_on("force")}
    console.engine.post(f"/networks/{quoted(network)}/disconnect", body)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    def remove(reference: str) -> None:
        console.engine.delete(f"/networks/{quoted(reference)}")
        console.line(reference)

    common.each(arguments, remove, forgives_missing=flags.is_on("force"))


def _prune(console: Console, flags: Flags, _arguments: list[str]) -> None:
    path, what = "/networks/prune", "all networks not used by at least one service"
    if "node" in flags:
        path, what = "/networks/v1/prune", "all networks of that node that no container uses"
    if not flags.is_on("force"):
        common.confirm(console, what, "network prune")
    wanted = filters(grouped(flags.many("filter")))
    answer = console.engine.call("POST", path, {"filters": wanted})
    deleted = answer.get("NetworksDeleted") or []
    if deleted:
        console.line("Deleted Networks:")
        for name in deleted:
            console.line(name)
        console.line()


LIST = Spec(
    _list,
    (
        common.FILTER,
        common.FORMAT,
        common.NO_TRUNC,
        Flag("quiet", "", "Only display network IDs", "q"),
    ),
    "[OPTIONS]",
)
INSPECT = Spec(
    _inspect,
    (common.INSPECT_FORMAT, Flag("verbose", "", "Verbose output for diagnostics", "v")),
    "[OPTIONS] NETWORK [NETWORK...]",
    least=1,
    most=None,
)
CREATE = with_collection(
    Spec(
        _create,
        (
            Flag("attachable", "", "Enable manual container attachment"),
            Flag(
                "aux-address",
                "map",
                "Auxiliary addresses that are not assigned to containers (name=address)",
                many=True,
            ),
            Flag("config-from", "string", "Local network from which to copy the configuration"),
            Flag("config-only", "", "Create a configuration-only network"),
            Flag("driver", "string", 'Driver to manage the Network (default "overlay")', "d"),
            Flag("gateway", "strings", "IPv4 or IPv6 Gateway for the subnet", many=True),
            Flag("ingress", "", "Create swarm routing-mesh network"),
            Flag("internal", "", "Restrict external access to the network"),
            Flag("ip-range", "strings", "Allocate container ip from a sub-range", many=True),
            Flag("ipam-driver", "string", 'IP Address Management Driver (default "default")'),
            Flag("ipam-opt", "map", "Set IPAM driver specific options", many=True),
            Flag("ipv4", "", "Enable or disable IPv4 addresses (default true)"),
            Flag("ipv6", "", "Enable IPv6 addresses too"),
            Flag("label", "list", "Set metadata on a network", "", label, many=True),
            Flag("opt", "map", "Set driver specific options", "o", many=True),
            Flag("scope", "string", "Control the network's scope"),
            Flag(
                "subnet", "strings", "Subnet in CIDR format that represents the network", many=True
            ),
        ),
        "[OPTIONS] NETWORK",
        least=1,
        most=1,
    )
)
CONNECT = Spec(
    _connect,
    (
        Flag("alias", "strings", "Add network-scoped alias for the container", many=True),
        Flag("driver-opt", "strings", "driver options for the network", many=True),
        Flag(
            "gw-priority",
            "int",
            "Gateway priority; the network with the highest priority provides the default gateway",
            parse=signed,
        ),
        Flag("ip", "string", 'IPv4 address (e.g., "172.30.100.104")'),
        Flag("ip6", "string", 'IPv6 address (e.g., "2001:db8::33")'),
        Flag("link", "list", "Add link to another container", many=True),
        Flag("link-local-ip", "strings", "Add a link-local address for the container", many=True),
    ),
    "[OPTIONS] NETWORK CONTAINER",
    least=2,
    most=2,
)
DISCONNECT = Spec(
    _disconnect,
    (Flag("force", "", "Force the container to disconnect from a network", "f"),),
    "[OPTIONS] NETWORK CONTAINER",
    least=2,
    most=2,
)
REMOVE = Spec(
    _remove,
    (Flag("force", "", "Do not error if the network does not exist", "f"),),
    "NETWORK [NETWORK...]",
    least=1,
    most=None,
)
_PRUNE = Spec(
    _prune,
    (common.FILTER._replace(short=""), Flag("force", "", "Do not prompt for confirmation", "f")),
    "[OPTIONS]",
)
PRUNE = with_node(_PRUNE)
