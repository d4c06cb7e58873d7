"""The rule for the names in Swarm's nftables tables."""

import json


def list_unprefixed(listing):
    """Return the tables, chains, sets and maps in a JSON listing that could become keywords."""
    prefixes = {"table": "swarm", "chain": "sw_", "set": "sw_", "map": "sw_"}
    return [
        f"{kind} {found.get('table', '')} {found['name']}"
        for item in json.loads(listing)["nftables"]
        for kind, found in item.items()
        if kind in prefixes and not found["name"].startswith(prefixes[kind])
    ]
