"""Listings of nftables."""

from __future__ import annotations

import json

from overlay.kernel.nft import is_torn


def _listing(kind: str, elements: list[object]) -> str:
    described = {"family": "inet", "name": "one", "table": "t", "elem": elements}
    return json.dumps({"nftables": [{"metainfo": {"version": "1"}}, {kind: described}]})


def test_a_listing_that_shows_an_element_twice_is_torn() -> None:
    """The kernel then left out another, although the number of elements is right."""
    assert is_torn(_listing("set", ["10.0.0.1", "10.0.0.2", "10.0.0.1"]))
    assert is_torn(_listing("map", [["10.0.0.1", {"goto": {"target": "a"}}]] * 2))


def test_other_listings_are_whole() -> None:
    """Whatever they list."""
    assert not is_torn(_listing("set", ["10.0.0.1", "10.0.0.2"]))
    assert not is_torn(_listing("map", [[{"concat": ["10.0.0.1", slot]}, "a"] for slot in (0, 1)]))
    assert not is_torn('{"nftables": [{"table": {"family": "inet", "name": "t", "handle": 1}}]}')
    assert not is_torn("")
