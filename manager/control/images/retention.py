"""Which names of the store a prune or the retention rules remove. Pure.

Both leave out the tags of repositories, which have rules of their own.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase

from manager.access.caller import caller_of, rights_in
from manager.control.registry.releases import is_deployed
from manager.control.registry.repositories import PATTERNS_MAX, check_limits
from manager.control.registry.retention import expire_tag, pushed_at, select_expired
from manager.store import Transaction, View
from manager.store.images.repositories import subject_of_tag
from proto.errors import InvalidError
from proto.objects import ExpiredName, ImageTag, RetentionRule
from proto.text import quoted

REMOVALS_MAX = 200
"""How many names one transaction removes."""
EXPIRED_SECONDS = 7 * 86_400.0
EXPIRED_MAX = 10_000
"""For how long, and of how many expired names, nodes can learn that they may remove their tags."""

_PATTERN = re.compile(r"[A-Za-z0-9_./:*?\[\]!-]{1,384}")
_SET = re.compile(r"\[[^\]]+\]")


def check_rules(rules: Sequence[RetentionRule]) -> None:
    """Reject rules that are malformed, or would keep nothing."""
    if len(rules) > PATTERNS_MAX:
        raise InvalidError(f"the image store can have at most {PATTERNS_MAX} retention rules")
    for rule in rules:
        if not _PATTERN.fullmatch(rule.pattern):
            raise InvalidError(
                f"invalid pattern {quoted(rule.pattern)}: use the characters of image names, and "
                "* ? [ ]"
            )
        if "[" in _SET.sub("", rule.pattern):
            raise InvalidError(f"invalid pattern {quoted(rule.pattern)}: a [ is not closed by ]")
        if ":" not in rule.pattern and "*" not in rule.pattern:
            raise InvalidError(f"the pattern {rule.pattern} matches no name: use {rule.pattern}:*")
    check_limits(rules)


def _list_tags(view: View) -> list[ImageTag]:
    return [
        tag
        for tag in view.image_tags
        if tag.repository not in view.repositories and not subject_of_tag(tag.tag)
    ]


def select_pruned(view: View, patterns: Sequence[str], until: float | None) -> list[ImageTag]:
    """Return the names that match a prune's filters; a pattern may leave out the tag."""
    return [
        tag
        for tag in sorted(_list_tags(view), key=lambda tag: tag.id)
        if until is None or pushed_at(tag) < until
        if not patterns
        or any(fnmatchcase(t, p) for p in patterns for t in (tag.id, tag.repository))
    ]


def select_due(view: View, now: float) -> list[ImageTag]:
    """Return the names that the rules do not keep. A rule's count is for each repository name."""
    rules = () if view.cluster is None else view.cluster.image_retention
    groups: dict[str, list[ImageTag]] = {}
    for tag in _list_tags(view):
        groups.setdefault(tag.repository, []).append(tag)
    return [
        tag
        for _, tags in sorted(groups.items())
        for tag in select_expired(tags, rules, now, lambda tag: tag.id)
        if not is_deployed(view, tag.digest)
    ]


def expire_names(tx: Transaction, tags: Sequence[ImageTag]) -> list[str]:
    """Remove those of the names that are unchanged, not deployed, and the caller's to remove."""
    rights, caller, removed = rights_in(tx), caller_of(tx), []
    for tag in tags:
        if tx.image_tags.get(tag.id) != tag or tag.repository in tx.repositories:
            continue
        is_allowed = caller is None or all(
            rights.allows(action, tag.collection) for action in ("image.prune", "image.unpublish")
        )
        if is_allowed and not is_deployed(tx, tag.digest):
            expire_tag(tx, tag, rights.name)
            removed.append(tag.id)
    return removed


def select_forgotten(view: View, now: float) -> list[str]:
    """Return the expired names that need not be remembered any longer."""
    rows = sorted(view.table(ExpiredName), key=lambda row: (-row.created_at, row.id))
    return [
        row.id
        for rank, row in enumerate(rows)
        if rank >= EXPIRED_MAX or now - row.created_at >= EXPIRED_SECONDS
    ]


def forget_expired(tx: Transaction, name: str) -> None:
    """Forget that a name has expired."""
    if name in tx.table(ExpiredName):
        tx.delete(ExpiredName, name)
