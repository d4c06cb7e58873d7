"""Converts the rules of Swarm 0.4, whose chains, sets and maps lack the prefix `sw_`, and back.

No other module knows the former names. A table is listed, renamed as text, and replaced in one
transaction, so a crash leaves each table whole under one kind of names. Connection tracking keeps
the connections. No former name is ever parsed, so it may have become a keyword.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import structlog

from overlay.instance import Instance, suffix_of_table
from overlay.kernel import netns
from overlay.kernel.nft import NftError, closing_soon, open_nft
from overlay.kernel.tables import chain_names
from proto.errors import RuntimeFailedError, reason_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_PREFIX = "sw_"
_NODE_FAMILIES = ("inet", "ip", "ip6", "bridge", "netdev")
# 0.4 would never update these tables.
_UNKNOWN_TO_FORMER = ("_denied", "_reach")
# The tables in a container's namespace: family, former name and present name.
_IN_CONTAINERS = (
    ("ip", "dns", "swarm_dns"),
    *(("inet", name, name) for name in ("swarm_services", "swarm_lease", "swarm_trial")),
)
_OBJECT = re.compile(r"^\t(?:chain|set|map) (\S+) \{\n.*?^\t\}\n", re.MULTILINE | re.DOTALL)
_NAME = re.compile(r"(^\t(?:chain|set|map) |\bjump |\bgoto |@)([\w-]+)", re.MULTILINE)

Rename = Callable[[str], str]


def add_prefix(name: str) -> str:
    """Return the present name of a chain, set or map."""
    return _PREFIX + remove_prefix(name)


def remove_prefix(name: str) -> str:
    """Return its name in 0.4."""
    return name.removeprefix(_PREFIX)


def format_replacement(listing: str, old_table: str, new_table: str, rename: Rename) -> str:
    """Write the transaction that replaces a listed table; both names begin with the family. Pure.

    If an object exists under both names, the other version has run since, so its object counts.
    """
    names = {name: rename(name) for name in _OBJECT.findall(listing) if rename(name) != name}
    outdated = set(names.values())
    # nftables marks the ports in a set for `ct original proto-dst` so, and cannot read that.
    body = listing.partition("\n")[2].replace(" [invalid type]", "")
    body = _OBJECT.sub(lambda found: "" if found[1] in outdated else found[0], body)
    body = _NAME.sub(lambda found: found[1] + names.get(found[2], found[2]), body)
    tables = dict.fromkeys((old_table, new_table))
    removal = "".join(f"add table {table}\ndelete table {table}\n" for table in tables)
    return f"{removal}table {new_table} {{\n{body}"


async def rename_rules(instance: Instance, directories: Iterable[Path], rename: Rename) -> None:
    """Convert a daemon's tables, and those in the namespaces that some directories hold.

    The caller holds the daemon's locks, and nothing else of the daemon runs.

    Raises:
        RuntimeFailedError: a table of the node was not converted, and is still in force.
    """
    for directory in directories:
        for name, is_pinned in netns.pins_in(directory).items():
            try:
                if is_pinned:
                    await netns.in_new_thread(partial(_in_container, directory / name, rename))
            except (OSError, ValueError, RuntimeFailedError) as error:
                # A container may change its own rules, which must not stop the daemon.
                log.warning("rules_not_renamed", namespace=name, reason=reason_of(error))
    await netns.in_new_thread(partial(_on_node, instance, rename))


def _on_node(instance: Instance, rename: Rename) -> None:
    owners = (instance, instance.of_bridge(), instance.of_networks(), instance.of_user_bridges())
    suffixes = {owner.suffix for owner in owners}
    for family in _NODE_FAMILIES:
        try:
            names = _find_tables(family, rename)
        except OSError as error:
            # A kernel without nftables has no rules; `init` and `doctor` report that.
            log.warning("rules_not_listed", reason=reason_of(error))
            return
        for table in (f"{family} {name}" for name in names if suffix_of_table(name) in suffixes):
            try:
                with closing_soon(open_nft()) as nft:
                    if table.endswith(_UNKNOWN_TO_FORMER):
                        nft.run(f"delete table {table}")
                    else:
                        listing = nft.list_text(f"list table {table}")
                        nft.run(format_replacement(listing, table, table, rename))
            except NftError as error:
                raise RuntimeFailedError(
                    f"cannot convert the table {table} of another version: {error.message}; run "
                    f"nft delete table {table}, and swarmd writes it again when it starts"
                ) from error
            log.info("rules_renamed", table=table)


def _in_container(namespace: Path, rename: Rename) -> None:
    netns.enter_namespace(namespace)
    found = {family: _find_tables(family, rename) for family in ("ip", "inet")}
    for family, former, present in _IN_CONTAINERS:
        old, new = (former, present) if rename is add_prefix else (present, former)
        if old in found[family]:
            with closing_soon(open_nft()) as nft:
                listing = nft.list_text(f"list table {family} {old}")
                # The container can put any text into a name, and nft would read the node's files.
                if "include" in listing:
                    raise RuntimeFailedError(f"the table {old} is not as Swarm writes it")
                nft.run(format_replacement(listing, f"{family} {old}", f"{family} {new}", rename))


def _find_tables(family: str, rename: Rename) -> list[str]:
    """Return the tables of a family that have a chain to rename."""
    return sorted({table for table, chain in chain_names(family) if rename(chain) != chain})
