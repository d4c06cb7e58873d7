"""Finds, sets and removes the image policies of collections. Pure apart from the transaction.

All policies of a collection and of those above it apply, so one below can only add requirements.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from manager.access.caller import rights_in
from manager.access.places import checked_collection, collection_of_service
from manager.access.rights import Rights, denial
from manager.store import Transaction, View
from proto.access.collections import ROOT, ancestors, is_within
from proto.errors import InvalidError, NotFoundError
from proto.images.scanning import SEVERITIES, UNKNOWN
from proto.images.signatures.keys import load_public_keys, public_pem, short_fingerprint
from proto.images.trust import POLICY_KINDS, SEVERITY, SIGNATURE, PolicySpec
from proto.objects import TrustPolicy
from proto.objects.trust import policy_id
from proto.text import quoted

KEYS_MAX = 16
NAMES_SHOWN_MAX = 5

_LIST, _UPDATE = "trust.list", "trust.update"


def policies_for(view: View, collection: str) -> list[TrustPolicy]:
    """Return the policies that apply in a collection, those about signatures first."""
    table, paths = view.table(TrustPolicy), list(ancestors(collection))
    rows = (table.get(policy_id(path, kind)) for kind in POLICY_KINDS for path in reversed(paths))
    return [row for row in rows if row is not None]


def kind_of(policy: TrustPolicy) -> str:
    """Return one of `POLICY_KINDS`."""
    return SIGNATURE if policy.keys else SEVERITY


def place_of(collection: str) -> str:
    """Name a policy's collection in a message."""
    return "the cluster" if collection == ROOT else f"collection {collection}"


def key_names(keys: Sequence[str]) -> str:
    """Name the keys of a policy in a message."""
    return " or ".join(short_fingerprint(load_public_keys(pem, "the key")[0]) for pem in keys)


def shortened(names: Sequence[str]) -> str:
    """Join the first few names, and count the others."""
    more = f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else ""
    return ", ".join(names[:NAMES_SHOWN_MAX]) + more


def visible_policies(view: View, rights: Rights) -> list[TrustPolicy]:
    """Return the policies that apply anywhere in the caller's collections, sorted."""
    own = rights.collections(_LIST)
    rows = [
        row
        for row in view.table(TrustPolicy)
        if any(is_within(path, row.collection) or is_within(row.collection, path) for path in own)
    ]
    return sorted(rows, key=lambda row: (row.collection, not row.keys))


def checked_spec(spec: PolicySpec) -> PolicySpec:
    """Return a spec whose keys are distinct, each in its own PEM text.

    Raises:
        InvalidError: it requires nothing, or a key or the severity is invalid.
    """
    if not spec.keys and not spec.max_severity:
        raise InvalidError("the policy requires nothing: specify --key, --max-severity or both")
    levels = [level for level in SEVERITIES if level != UNKNOWN]
    if spec.max_severity and spec.max_severity not in levels:
        raise InvalidError(f"invalid severity {quoted(spec.max_severity)}: use {', '.join(levels)}")
    keys: dict[str, None] = {}
    for number, text in enumerate(spec.keys, 1):
        keys |= dict.fromkeys(map(public_pem, load_public_keys(text, f"key {number}")))
        if max(number, len(keys)) > KEYS_MAX:
            raise InvalidError(f"a policy can have at most {KEYS_MAX} keys")
    return msgspec.structs.replace(spec, keys=tuple(keys))


def require(tx: Transaction, collection: str, spec: PolicySpec) -> list[str]:
    """Store the requirements of a `checked_spec`, and return the warnings for its author.

    Raises:
        DeniedError: the caller may not set policies there, or not change the present one.
        NotFoundError: the collection does not exist.
    """
    rights = rights_in(tx)
    checked_collection(tx, rights, collection, _UPDATE)
    authority = [path for path in ancestors(collection) if rights.allows(_UPDATE, path)][-1]
    warnings = []
    for keys, severity in ((spec.keys, ""), ((), spec.max_severity)):
        if not keys and not severity:
            continue
        row_id = policy_id(collection, SIGNATURE if keys else SEVERITY)
        row = tx.table(TrustPolicy).get(row_id)
        if row is None:
            row = tx.create(TrustPolicy(id=row_id, collection=collection, authority=authority))
        _check_authority(rights, row)
        if dropped := [key for key in row.keys if key not in keys]:
            warnings.append(
                f"signatures by the key {key_names(dropped)} no longer count for this policy: to "
                "keep them, name all keys in one command"
            )
        changes = {"keys": keys, "max_severity": severity, "is_warn_only": spec.warn_only}
        tx.update(msgspec.structs.replace(row, authority=authority, **changes))
    return [*warnings, *_unpinned_services(tx, collection)]


def _unpinned_services(view: View, collection: str) -> list[str]:
    names = sorted(
        service.spec.name
        for service in view.services
        if "@" not in service.spec.task.container.image
        and is_within(collection_of_service(service), collection)
        and view.shows(service)
    )
    text = "these services name their images without a digest, and run whatever the tag points to"
    return [f"{text} until they get a new image: {shortened(names)}"] if names else []


def remove(tx: Transaction, collection: str, kinds: Sequence[str]) -> None:
    """Remove a collection's own policies of some kinds.

    Raises:
        DeniedError: the caller may not change one of them.
        NotFoundError: it has none.
    """
    rights, table = rights_in(tx), tx.table(TrustPolicy)
    rights.require(_UPDATE, collection)
    rows = [row for kind in kinds if (row := table.get(policy_id(collection, kind))) is not None]
    if not rows:
        what = f"{kinds[0]} policy" if len(kinds) == 1 else "image policy"
        message = f"{place_of(collection)} has no {what} of its own: see swarm trust ls"
        raise NotFoundError("policy", collection, message)
    for row in rows:
        _check_authority(rights, row)
        tx.delete(TrustPolicy, row.id)


def _check_authority(rights: Rights, policy: TrustPolicy) -> None:
    """Keep a team from lifting a policy that somebody above it has set on its collection."""
    if not rights.allows(_UPDATE, policy.authority):
        what = f"the {kind_of(policy)} policy of {place_of(policy.collection)}"
        raise denial(
            rights.name, _UPDATE, f"{place_of(policy.authority)}, from which {what} was set"
        )
