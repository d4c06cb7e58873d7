"""The entries of the commands for signatures and policies in the table of `cli.main`."""

from __future__ import annotations

from cli.program import Entry

TABLES: dict[str, dict[str, Entry]] = {}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
