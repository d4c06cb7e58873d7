"""Small nftables tables that are written as a whole and compared by the comments of their rules.

Blocking; every function works in the network namespace of the calling thread. Each rule carries a
comment that ends in a digest of its text. Listing the comments through netlink takes some
microseconds, whatever the table's maps hold, so the kernel is the only record.
"""

from __future__ import annotations

import errno
import hashlib
import struct
from collections.abc import Sequence
from typing import override

import msgspec

from overlay.kernel import rtnetlink as rt
from overlay.kernel.conntrack import NETLINK_NETFILTER
from overlay.kernel.netlink import NetlinkSocket
from overlay.kernel.nft import Nft, closing_soon

# Source: linux/netfilter/nf_tables.h; libnftnl's udata.h for the comment.
_GET_CHAIN, _GET_RULES = 10 << 8 | 4, 10 << 8 | 7
_GET_TABLE, _TABLE_NAME = 10 << 8 | 1, 1
_CHAIN_TABLE, _CHAIN_NAME = 1, 3
_RULE_TABLE, _RULE_CHAIN, _RULE_USERDATA = 1, 2, 7
_FAMILIES = {"inet": 1, "ip": 2, "netdev": 5, "bridge": 7, "ip6": 10}
_HEADER = struct.Struct("=BBH")
_COMMENT = 0
_DIGEST_BYTES = 4


class Rule(msgspec.Struct, frozen=True):
    """A rule, and a note of up to 119 characters that `Table.notes` reads back."""

    text: str
    note: str = ""

    @property
    def comment(self) -> str:
        """The note and the digest of the text."""
        digest = hashlib.blake2b(self.text.encode(), digest_size=_DIGEST_BYTES).hexdigest()
        return f"{self.note}#{digest}"


class Chain(msgspec.Struct, frozen=True):
    """A chain; one without a hook has to come before those that jump to it."""

    name: str
    hook: str
    rules: tuple[Rule, ...]


def chain(name: str, hook: str, *rules: str) -> Chain:
    """Return a chain whose rules have no notes."""
    return Chain(name, hook, tuple(Rule(text) for text in rules))


class Table(msgspec.Struct, frozen=True):
    """A table that exists only while it has rules, or some chains of a table that others own.

    Each table makes every command of libnftables slower, so only rules that are rarely needed get
    one of their own.

    Attributes:
        only: the chains that are meant; empty for the whole table.
        declarations: the commands that create the sets which the rules use.
    """

    family: str
    name: str
    only: tuple[str, ...] = ()
    declarations: tuple[str, ...] = ()

    @override
    def __str__(self) -> str:
        """Return the family and the name, as commands have them."""
        return f"{self.family} {self.name}"

    def notes(self) -> list[str]:
        """Return the notes of the rules in the kernel, in order."""
        comments = (comment for found in self._comments().values() for comment in found)
        return [note for comment in comments if (note := comment.rpartition("#")[0])]

    def has_chain(self, name: str) -> bool:
        """Tell whether the table has a chain, without listing the others."""
        body = _HEADER.pack(_FAMILIES[self.family], 0, 0)
        body += rt.attribute(_CHAIN_TABLE, self.name.encode() + b"\0")
        body += rt.attribute(_CHAIN_NAME, name.encode() + b"\0")
        with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
            errors = netfilter.attempt([rt.Message(_GET_CHAIN, 0, body)])
        if errors and errors[0].errno != errno.ENOENT:
            raise errors[0]
        return not errors

    def has(self, chains: Sequence[Chain]) -> bool:
        """Tell whether the kernel has exactly these rules."""
        wanted = {
            chain.name: [rule.comment for rule in chain.rules] for chain in chains if chain.rules
        }
        return self._comments() == wanted

    def write(self, nft: Nft, chains: Sequence[Chain]) -> None:
        """Replace all rules in one transaction; without chains, remove the table or the chains.

        Raises:
            NftError: the kernel refused.
        """
        lines = [f"add table {self}", f"{'flush' if chains else 'delete'} table {self}"]
        if self.only:
            gone = sorted(self._comments().keys() - {chain.name for chain in chains})
            lines[1:] = [
                f"{verb} chain {self} {name}" for name in gone for verb in ("flush", "delete")
            ]
        lines += self.declarations if chains else ()
        for chain in chains:
            hook = f" {{ {chain.hook}; policy accept; }}" if chain.hook else ""
            lines.append(f"add chain {self} {chain.name}{hook}")
            lines.append(f"flush chain {self} {chain.name}")
            lines += [
                f'add rule {self} {chain.name} {rule.text} comment "{rule.comment}"'
                for rule in chain.rules
            ]
        nft.run("\n".join(lines) + "\n")

    def ensure(self, nft: Nft, chains: Sequence[Chain]) -> bool:
        """Write the rules unless the kernel has them; tell whether they were written."""
        if self.has(chains):
            return False
        self.write(nft, chains)
        return True

    def _comments(self) -> dict[str, list[str]]:
        body = _HEADER.pack(_FAMILIES[self.family], 0, 0)
        body += rt.attribute(_RULE_TABLE, self.name.encode() + b"\0")
        with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
            filters = [rt.attribute(_RULE_CHAIN, name.encode() + b"\0") for name in self.only]
            rules = [
                rule
                for chosen in filters or [b""]
                for rule in netfilter.dump(rt.Message(_GET_RULES, rt.NLM_F_DUMP, body + chosen))
            ]
        found: dict[str, list[str]] = {}
        for rule in rules:
            parts = dict(rt.attributes(rule[_HEADER.size :]))
            data = parts.get(_RULE_USERDATA, b"")
            comment = data[2 : 2 + data[1]] if len(data) > 1 and data[0] == _COMMENT else b""
            found.setdefault(_text(parts[_RULE_CHAIN]), []).append(_text(comment))
        return found


def table_names(family: str) -> set[str]:
    """List the tables of a family; libnftables would read all their rules and elements."""
    body = _HEADER.pack(_FAMILIES[family], 0, 0)
    with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
        listed = netfilter.dump(rt.Message(_GET_TABLE, rt.NLM_F_DUMP, body))
    return {_text(dict(rt.attributes(entry[_HEADER.size :]))[_TABLE_NAME]) for entry in listed}


def chain_names(family: str) -> list[tuple[str, str]]:
    """List the chains of a family, each with its table; libnftables would read all families."""
    body = _HEADER.pack(_FAMILIES[family], 0, 0)
    with closing_soon(NetlinkSocket(NETLINK_NETFILTER)) as netfilter:
        listed = netfilter.dump(rt.Message(_GET_CHAIN, rt.NLM_F_DUMP, body))
    chains = (dict(rt.attributes(entry[_HEADER.size :])) for entry in listed)
    return [(_text(parts[_CHAIN_TABLE]), _text(parts[_CHAIN_NAME])) for parts in chains]


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
