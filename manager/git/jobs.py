"""What the leader needs to fetch and deploy a commit."""

from __future__ import annotations

from typing import NamedTuple

from manager.access.actions import HOST_ACCESS
from manager.access.resolve import checked_account, rights_of_account
from manager.control.stacks.projects import find_project
from manager.control.stacks.variables import get_variables
from manager.git.previews import has_compose_meaning, list_hosts
from manager.git.specs import format_ref
from manager.store import View
from manager.store.git_sources import get_source
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state
from proto.deployments.gitwire import CommitJob, CommitResult
from proto.deployments.projects import name_repository
from proto.errors import DeniedError, PreconditionError
from proto.objects import GitCredentials, StackSource


class Remote(NamedTuple):
    """A ref of a repository, and how it may be fetched.

    Attributes:
        has_host_access: whether the manager's own addresses may be reached.
        is_preview: whether submodules must do without the credentials.
    """

    url: str
    ref: str
    credentials: GitCredentials = GitCredentials()
    has_host_access: bool = False
    is_preview: bool = False


def _find_owner(view: View, source: StackSource) -> StackSource:
    owner = get_source(view, source.parent) if source.parent else source
    if owner is None or owner.spec.url != source.spec.url:
        raise PreconditionError(f"stack {source.parent} no longer follows this repository")
    return owner


def find_remote(view: View, source: StackSource, now: float) -> Remote:
    """Return what a stack fetches, with the rights that its account has now.

    Raises:
        SwarmError: the account was removed or disabled, or a preview's parent is gone.
    """
    try:
        rights = rights_of_account(view, checked_account(view, source.account_id, now))
    except DeniedError as error:
        raise DeniedError(f"{error.message}: run swarm stack follow {source.id}") from None
    return Remote(
        source.spec.url,
        format_ref(source.spec),
        _find_owner(view, source).credentials,
        has_host_access=rights.allows(HOST_ACCESS, source.collection),
        is_preview=bool(source.parent),
    )


def create_job(
    view: View, source: StackSource, root: str, socket: str, *, is_forced: bool = False
) -> CommitJob:
    """Return the job that deploys a checkout."""
    spec, owner = source.spec, _find_owner(view, source)
    variables = get_variables(view, source.collection, source.id)
    images = {key: digest for key, digest in source.images.items() if digest in view.images}
    revisions = revisions_of(view, source.id)
    # After a change by hand, both the running revision and that of the last commit count.
    last = [row for row in revisions if row.number in {revisions[0].number, source.revision}]
    # The name of a pasted file says nothing about a repository.
    named = (row for row in last if row.project is None or row.project.origin)
    files = (decode_state(row.data).compose_files for row in named)
    origin = name_repository(spec.url, spec.directory)
    return CommitJob(
        stack=source.id,
        collection=source.collection,
        socket=socket,
        root=root,
        directory=spec.directory,
        files=spec.files,
        host=spec.host,
        adds_route=bool(owner.spec.host),
        port=spec.port,
        service=spec.service,
        values=dict(variables.values),
        secrets=dict(variables.secrets),
        is_preview=bool(source.parent),
        production_hosts=list_hosts(view, owner) if source.parent else (),
        last=CommitResult(fingerprint=source.fingerprint, images=images),
        last_files=next((dict(found) for found in files if found), {}),
        last_variables=tuple(sorted({name for row in last for name in row.variables})),
        is_forced=is_forced,
        is_confirmed=is_forced or bool(source.parent) or find_project(view, source.id) is not None,
        origin=origin if has_compose_meaning(view, source) else "",
    )
