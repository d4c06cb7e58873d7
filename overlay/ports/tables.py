"""Small nftables tables that are written as a whole and compared by the comments of their rules.

Blocking; every function works in the network namespace of the calling thread. Each rule carries a
comment that ends in a digest of its text. Listing the comments through netlink takes some
microseconds, whatever the table's maps hold, so the kernel is the only record.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Sequence

import msgspec
from typing_extensions import override

from overlay import rtnetlink as rt
from overlay.conntrack import NETLINK_NETFILTER
from overlay.netlink import NetlinkSocket
from overlay.nft import Nft, closing_soon

# Source: linux/netfilter/nf_tables.h; libnftnl's udata.h for the comment.
_GET_RULES = 10 << 8 | 7
_RULE_TABLE, _RULE_CHAIN, _RULE_USERDATA = 1, 2, 7
_FAMILIES = {"inet": 1, "ip": 2, "ip6": 10}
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
    """A table that exists only while it has rules."""

    family: str
    name: str

    @override
    def __str__(self) -> str:
        """Return the family and the name, as commands have them."""
        return f"{self.family} {self.name}"

    def notes(self) -> list[str]:
        """Return the notes of the rules in the kernel, in order."""
        comments = (comment for found in self._comments().values() for comment in found)
        return [note for comment in comments if (note := comment.rpartition("#")[0])]

    def has(self, chains: Sequence[Chain]) -> bool:
        """Tell whether the kernel has exactly these rules."""
        wanted = {
            chain.name: [rule.comment for rule in chain.rules] for chain in chains if chain.rules
        }
        return self._comments() == wanted

    def write(self, nft: Nft, chains: Sequence[Chain]) -> None:
        """Replace all rules in one transaction; without chains, remove the table.

        Raises:
            NftError: the kernel refused.
        """
        lines = [f"add table {self}", f"{'flush' if chains else 'delete'} table {self}"]
        for chain in chains:
            hook = f" {{ {chain.hook}; policy accept; }}" if chain.hook else ""
            lines.append(f"add chain {self} {chain.name}{hook}")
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
            rules = netfilter.dump(rt.Message(_GET_RULES, rt.NLM_F_DUMP, body))
        found: dict[str, list[str]] = {}
        for rule in rules:
            parts = dict(rt.attributes(rule[_HEADER.size :]))
            data = parts.get(_RULE_USERDATA, b"")
            comment = data[2 : 2 + data[1]] if len(data) > 1 and data[0] == _COMMENT else b""
            found.setdefault(_text(parts[_RULE_CHAIN]), []).append(_text(comment))
        return found


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")
