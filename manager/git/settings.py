"""What users do: follow a repository, stop that, and ask for a deployment."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection

import msgspec

from manager.access.caller import caller_of, rights_in
from manager.access.places import (
    checked_collection,
    find_former_collection,
    list_volume_collections,
    stack_collections,
)
from manager.access.resolve import rights_of_account
from manager.control.access.lookup import refuse_full
from manager.control.admission import (
    check_deployment_place,
    describe_former_place,
    knows_stack,
    require_on_stack,
)
from manager.control.stacks.holders import require_source_rights
from manager.control.stacks.rollouts import check_on_failure
from manager.control.stacks.variables import STACKS_COLLECTION, get_variables, move_variables
from manager.git import accounts, previews, statuses
from manager.git.deployments import SOURCES_MAX, delete_source, wake
from manager.git.specs import apply_change, find_ssh_host, list_fingerprints
from manager.store import Transaction, View
from manager.store.git_sources import (
    cancel_deployment,
    create_unfollowed_error,
    get_source,
    list_all_deployments,
    list_previews,
)
from proto.access.collections import ROOT, parse_collection
from proto.deployments.gitwire import FOLLOW, FORCE, REDEPLOY, FollowChange
from proto.deployments.outcomes import ROLLBACK, OnFailure
from proto.errors import InvalidError, PreconditionError
from proto.objects import GitCredentials, SourceSpec, StackSource
from proto.text import quoted
from proto.world import SecureRandom

_SECRET_BYTES = 24

KeyPair = tuple[str, str]
replace = msgspec.structs.replace


def find_source(view: View, stack: str, action: str) -> StackSource:
    """Return what a stack follows, if the caller has an action on it.

    Raises:
        NotFoundError: it follows nothing, or the caller may not see it.
    """
    if knows_stack(view, stack):
        require_on_stack(view, stack, action)
        if (source := get_source(view, stack)) is not None:
            return source
    raise create_unfollowed_error(stack)


def follow(
    tx: Transaction,
    stack: str,
    change: FollowChange,
    rng: SecureRandom,
    create_key: Callable[[], KeyPair],
) -> list[str]:
    """Let a stack follow a repository, or change how, and return the warnings.

    `create_key` returns a private key first.

    Raises:
        SwarmError: a setting is invalid, or the caller lacks a right of the stack's account.
    """
    require_on_stack(tx, stack, "stack.deploy")
    check_deployment_place(tx, stack)
    old, warnings = get_source(tx, stack), describe_former_place(tx, stack)
    if old is not None and old.parent:
        raise PreconditionError(f"stack {stack} is a preview: change stack {old.parent} instead")
    spec = apply_change(SourceSpec() if old is None else old.spec, change)
    _check_on_failure(tx, stack, spec, change)
    if old is None:
        old = _create_source(tx, stack, rng)
    require_source_rights(tx, old)
    if _get_requested(tx) not in {"", old.collection}:
        raise PreconditionError(
            f"stack {stack} is in collection {old.collection}: move it with swarm stack move"
        )
    credentials = _change_credentials(old, spec, change, create_key)
    source = _change_account(tx, replace(old, spec=spec, credentials=credentials), change, rng)
    require_source_rights(tx, source)
    if spec.url != old.spec.url:
        source = replace(source, expired={}, waiting=(), failing_since=0.0)
    is_due = _list_inputs(source) != _list_inputs(old) or source.is_stopped
    if is_due:
        source = replace(source, pending=FOLLOW, accepted=(), assigns_hosts=rights_in(tx).is_admin)
    if rights_in(tx).is_admin:
        accounts.assign_free_hosts(tx, (spec.host, spec.preview_domain), stack, source.collection)
    tx.update(replace(source, is_stopped=False))
    if is_due:
        cancel_deployment(tx, stack, "the settings were changed")
    for preview in list_previews(tx, stack):
        if spec.url != old.spec.url or not previews.matches(spec.previews, preview.spec.branch):
            previews.end_preview(tx, preview)
    statuses.retry_failed(tx, stack)
    wake(tx, stack, clears_error=True)
    return warnings


def _get_requested(view: View) -> str:
    caller = caller_of(view)
    return parse_collection(caller.requested) if caller and caller.requested else ""


def _list_inputs(source: StackSource) -> object:
    """Return what decides about the result of a deployment."""
    spec = source.spec
    what = (spec.url, spec.branch, spec.tag, spec.directory, spec.files, spec.compose)
    return (*what, spec.host, spec.port, spec.service, source.account_id)


def _create_source(tx: Transaction, stack: str, rng: SecureRandom) -> StackSource:
    rights, present = rights_in(tx), stack_collections(tx, stack)
    if len(present) > 1:
        raise PreconditionError(
            f"stack {stack} is in several collections: gather it with swarm stack move first"
        )
    asked = present[0] if present else _get_requested(tx)
    place = asked or find_former_collection(tx, rights, stack)
    collection = checked_collection(tx, rights, place, "stack.deploy")
    is_free = not asked and ROOT not in list_volume_collections(tx, stack)
    if collection == ROOT and is_free and rights.is_admin:
        # With a role on the root collection, a commit could use the objects of all teams.
        collection = f"{STACKS_COLLECTION}/{stack}"
        accounts.ensure_collection(tx, collection, f"Stack {stack}")
        move_variables(tx, stack, ROOT, collection)
    refuse_full(
        list(tx.table(StackSource).find_ids("parent", "")), SOURCES_MAX, "stacks that follow git"
    )
    secret = rng.randbytes(_SECRET_BYTES).hex()
    return tx.create(StackSource(stack, collection=collection, webhook_secret=secret))


def _change_credentials(
    old: StackSource, spec: SourceSpec, change: FollowChange, create_key: Callable[[], KeyPair]
) -> GitCredentials:
    """A new address drops them all, so that nobody can have the token sent to their own server."""
    found = old.credentials if spec.url == old.spec.url else GitCredentials()
    is_ssh = bool(find_ssh_host(spec.url))
    if change.token and not (spec.url.startswith("http") or (is_ssh and spec.report_status)):
        raise InvalidError("a token needs an https:// address; an SSH address uses a deploy key")
    if change.known_hosts and not is_ssh:
        raise InvalidError("host keys need an SSH address")
    if change.token is not None:
        found = replace(found, token=change.token.strip())
    if spec.report_status and not found.token:
        raise InvalidError(
            "--report-status needs a token that may write commit statuses: give one with "
            "--token-stdin, or use --report-status=false"
        )
    if change.known_hosts is not None:
        known_hosts = change.known_hosts.replace("\r\n", "\n")
        list_fingerprints(known_hosts)
        found = replace(found, known_hosts=known_hosts)
    if is_ssh and not found.private_key:
        private_key, public_key = create_key()
        found = replace(found, private_key=private_key, public_key=f"{public_key} swarm-{old.id}")
    return found


def _change_account(
    tx: Transaction, source: StackSource, change: FollowChange, rng: random.Random
) -> StackSource:
    if not change.account:
        is_kept = source.owns_account or change.account is None
        if is_kept and source.account_id in tx.accounts:
            return source
        account_id = accounts.create_account(tx, source.id, source.collection, rng)
        return replace(source, account_id=account_id, owns_account=True)
    account = next(tx.accounts.find("name", change.account), None)
    if account is None or not account.is_service:
        raise InvalidError(
            f"service account {quoted(change.account)} not found: an administrator creates one "
            "with swarm service-account create"
        )
    if account.id == source.account_id:
        return source
    rights_of_account(tx, account, is_task=True).require("stack.deploy", source.collection)
    accounts.remove_account(tx, source)
    return replace(source, account_id=account.id, owns_account=False)


def unfollow(tx: Transaction, stack: str) -> None:
    """Stop following; services and variables stay. Previews are removed, also one that is named."""
    source = find_source(tx, stack, "stack.deploy")
    if source.parent:
        previews.end_preview(tx, source, is_expired=True)
        return
    for preview in list_previews(tx, stack):
        previews.end_preview(tx, preview)
    accounts.remove_account(tx, source)
    delete_source(tx, stack)


def redeploy(
    tx: Transaction, stack: str, *, is_forced: bool = False, accepted: Collection[str] = ()
) -> None:
    """Have the newest commit built and deployed, even if nothing has changed.

    `accepted` holds only for the commit that was tried last. It adds to what was accepted for that
    before, since some harm is found only after the build.
    """
    source = find_source(tx, stack, "stack.deploy")
    require_source_rights(tx, source)
    if source.ending_since:
        raise PreconditionError(f"preview {stack} is being removed: push to its branch instead")
    if not is_forced:
        _refuse_undone_rollback(tx, source)
    harms = tuple(sorted(map(str, {*accepted, *source.accepted}))) if accepted else ()
    pending = FORCE if is_forced else REDEPLOY
    tx.update(replace(source, pending=pending, accepted=harms, is_stopped=False))
    wake(tx, source.parent or stack, clears_error=True)


def _refuse_undone_rollback(view: View, source: StackSource) -> None:
    """Who redeploys for a new variable does not expect the commit that they have rolled back."""
    last = next((row for row in list_all_deployments(view, source.id) if row.rollout), None)
    if last is None or last.cause != ROLLBACK or last.commit == source.commit:
        return
    is_for_variable = get_variables(view, source.collection, source.id).updated_at > last.created_at
    if is_for_variable and view.refuses_harm:
        raise PreconditionError(
            f"stack {source.id} was rolled back, and this would deploy commit {source.commit[:12]} "
            "again: push a fix or a revert, which gets the new variables, or use --force"
        )


def _check_on_failure(view: View, stack: str, spec: SourceSpec, change: FollowChange) -> None:
    if spec.on_failure is OnFailure.PAUSE:
        raise InvalidError("OnFailure is revert or rollback; a file can name failure_action: pause")
    check_on_failure(view, stack, change.on_failure or OnFailure.REVERT)
