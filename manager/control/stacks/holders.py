"""Checks that whoever chooses what a stack will run holds the rights with which it runs. Pure."""

from __future__ import annotations

from manager.access.actions import RESTRICTED_ACTIONS
from manager.access.caller import rights_in
from manager.access.resolve import rights_of_account
from manager.access.rights import denial
from manager.access.servicelist import find_lacking_action
from manager.store import View
from manager.store.git_sources import list_previews
from proto.objects import StackSource
from proto.text import quoted


def require_service_rights(view: View, stack: str) -> None:
    """Deny a caller that lacks a right of the stack's containers."""
    rights = rights_in(view)
    for service in () if rights.is_admin else view.services.find("stack", stack):
        if action := find_lacking_action(view, rights, service.spec.task):
            what = f"service {quoted(service.spec.name)}, which has more rights than you"
            raise denial(rights.name, action, what)


def require_source_rights(view: View, source: StackSource) -> None:
    """Deny a caller that lacks a right of the accounts of a stack and of its previews."""
    rights = rights_in(view)
    if source.spec.previews and (lacking := rights.lacking(RESTRICTED_ACTIONS, source.collection)):
        raise denial(rights.name, min(lacking), f"collection {source.collection}, for previews")
    for row in (source, *list_previews(view, source.id)):
        account = view.accounts.get(row.account_id)
        if account is None:
            continue
        for action, path in rights.lacking_of(rights_of_account(view, account, is_task=True)):
            where = f"collection {path}" if rights.knows("collection", path) else "a collection"
            raise denial(rights.name, action, f"{where}, which service account {account.name} has")
