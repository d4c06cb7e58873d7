"""The messages with what a node's tasks need but no disk of a worker may hold. Pure.

These are the contents of secrets and configs, and the credentials for the registries of images.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from manager.dispatcher.assignments import is_visible
from manager.store.tables import View
from proto.ids import NodeID
from proto.objects import File, RegistryAuth, Service, TaskSpec, file_version_id, spec_version_id
from proto.sessions.assignments import FileContent, FileUpdate, may_share_auth, registry_auth_id
from proto.states import TaskState

UPDATE_BYTES_MAX = 1024 * 1024
"""The size of one message, unless a single file is larger. gRPC allows 4 MiB."""

KnownFiles = frozenset[FileContent]
"""The contents that a node has."""


def file_update(
    view: View, node_id: NodeID, known: KnownFiles
) -> tuple[FileUpdate, KnownFiles] | None:
    """Return the next message about files for a node, and the files that the node has after it.

    The result is None if the node has all files that it needs. Several messages may be necessary;
    the tasks that need the files are sent after the last one.
    """
    if not (view.file_versions or view.services.count("registry_auth", True) or known):
        return None
    needed = dict(_needed(view, node_id))
    gone = {content.id for content in known} - needed.keys()
    kept = known.intersection(needed.values())
    sent: list[FileContent] = []
    size = 0
    for content in sorted(set(needed.values()) - kept, key=lambda content: content.id):
        size += len(content.data)
        if sent and size > UPDATE_BYTES_MAX:
            break
        sent.append(content)
    if not sent and not gone:
        return None
    return FileUpdate(contents=tuple(sent), removed=tuple(sorted(gone))), kept.union(sent)


def _needed(view: View, node_id: NodeID) -> Iterator[tuple[str, FileContent]]:
    """Yield the contents that a node's tasks need, with their IDs; some come several times."""
    # Most tasks of a node are from few versions of specs.
    versions = dict.fromkeys(
        (task.service_id, task.spec_version)
        for task in view.tasks.find("node_id", node_id)
        if is_visible(task, node_id) and task.status.state <= TaskState.RUNNING
    )
    for service_id, spec_version in versions:
        row = view.spec_versions.get(spec_version_id(service_id, spec_version))
        assert row is not None, "a spec version is kept while a task names it"
        container = row.spec.task.container
        auth = find_registry_auth(view.services.get(service_id), row.spec.task)
        if auth is not None:
            auth_id = registry_auth_id(service_id, container.image, row.spec.task.ownership)
            yield auth_id, FileContent(auth_id, msgspec.msgpack.encode(auth))
        named: list[tuple[File | None, int]] = [
            (view.secrets.get(one.secret_id), one.version) for one in container.secrets
        ]
        named += [(view.configs.get(one.config_id), one.version) for one in container.configs]
        for file, number in named:
            # A file may have been removed while a task with an older spec still names it.
            if file is not None:
                version_id = file_version_id(file.id, number)
                version = view.file_versions.get(version_id)
                assert version is not None, "a content is kept while a spec names it"
                is_template = file.spec.templating is not None
                yield version_id, FileContent(version_id, version.data, is_template)


def find_registry_auth(service: Service | None, task: TaskSpec) -> RegistryAuth | None:
    """Return a service's credentials for the image of a template, the newest first.

    During an update to another registry there are tasks with images of both, and neither registry
    is to see the credentials for the other.
    """
    if service is None:
        return None
    both = (
        (service.registry_auth, service.spec),
        (service.previous_registry_auth, service.previous_spec),
    )
    fitting = (auth for auth, spec in both if auth and spec and may_share_auth(spec.task, task))
    return next(fitting, None)
