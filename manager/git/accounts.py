"""The collections, service accounts and domains that are created for stacks from git."""

from __future__ import annotations

import random
from collections.abc import Iterable

from manager.access.places import collection_exists
from manager.control.access.lookup import refuse_full
from manager.control.access.subjects import add_account, delete_account
from manager.control.admission import note_use
from manager.control.proxy import DOMAINS_MAX
from manager.proxy.domains import assignment_of
from manager.store import Transaction
from manager.store.git_sources import list_previews
from proto.access.collections import ROOT, parent_of, parse_collection
from proto.access.subjects import COLLECTIONS_MAX, GRANTS_MAX
from proto.ids import new_id
from proto.objects import Account, Collection, DomainAssignment, Grant, StackSource

ROLE = "restricted-control"


def ensure_collection(tx: Transaction, path: str, description: str) -> None:
    """Create a collection, and those above it, unless it exists."""
    note_use(tx, parse_collection(path))
    if not collection_exists(tx, path):
        ensure_collection(tx, parent_of(path), "")
        refuse_full(tx.collections, COLLECTIONS_MAX, "collections")
        tx.create(Collection(id=path, description=description))


def name_account(stack: str) -> str:
    """Return the name of the account that is created for a stack."""
    return f"git.{stack}"


def create_account(tx: Transaction, stack: str, collection: str, rng: random.Random) -> str:
    """Create the account of a stack, with `ROLE` on its collection; return its ID."""
    account = Account(
        id=new_id(rng),
        name=name_account(stack),
        is_service=True,
        description=f"Deploys the commits of stack {stack}",
        default_collection=collection,
    )
    add_account(tx, account)
    refuse_full(tx.grants, GRANTS_MAX, "grants")
    note_use(tx, collection)
    tx.create(Grant(id=new_id(rng), subject_id=account.id, role_id=ROLE, collection=collection))
    return account.id


def remove_account(tx: Transaction, source: StackSource) -> None:
    """Remove the account of a stack, if it was created for that."""
    if source.owns_account and (account := tx.accounts.get(source.account_id)) is not None:
        delete_account(tx, account)


def assign_free_hosts(tx: Transaction, hosts: Iterable[str], stack: str, collection: str) -> None:
    """Assign the hosts that nobody has, and under which no other stack has a route.

    The root collection gets none, since all teams could then route them.
    """
    own = set(tx.services.find_ids("stack", stack))
    for preview in list_previews(tx, stack):
        own.update(tx.services.find_ids("stack", preview.id))
    taken = {
        name.partition("/")[0]
        for name in tx.services.keys("route")
        if not own.issuperset(tx.services.find_ids("route", name))
    }
    for host in sorted({host.removeprefix("*.") for host in hosts if host}, key=len):
        is_used = any(f".{other}".endswith(f".{host}") for other in taken)
        has_room = len(tx.table(DomainAssignment)) < DOMAINS_MAX
        if collection != ROOT and has_room and not is_used and assignment_of(tx, host) is None:
            tx.create(DomainAssignment(id=host, collection=collection))
