"""Finds the services that `swarm up` removes: those that its own files no longer have. Pure.

The revisions have the files of earlier deployments. A service that another file or project has
defined last stays, and so does one that the files still have in an inactive profile.
"""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping

from manager.control.deployments.request import Deployment
from manager.store import View
from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import decode_state
from proto.errors import InvalidError
from stack.document import read_document
from stack.report import Report

_STDIN = "-"


def list_orphans(view: View, deployment: Deployment, omitted: Collection[str]) -> tuple[str, ...]:
    """Return which to remove of the services that a deployment omits."""
    stack, project = deployment.stack, deployment.project
    left = set(omitted)
    if project is None or not project.origin:
        return ()
    present = _read_definitions(stack, deployment.compose_files)
    if present is None:
        return ()
    left.difference_update(*present.values())
    orphans = []
    for revision in revisions_of(view, stack) if left else ():
        earlier = _read_definitions(stack, decode_state(revision.data).compose_files)
        if earlier is None:
            break
        is_same_project = revision.project is not None and revision.project.origin == project.origin
        for name in left.intersection(set[str]().union(*earlier.values())):
            left.remove(name)
            files = {file for file, names in earlier.items() if name in names}
            if is_same_project and files <= present.keys() - {_STDIN}:
                orphans.append(name)
    return tuple(sorted(orphans))


def _read_definitions(stack: str, files: Mapping[str, str]) -> dict[str, set[str]] | None:
    """Return the services of each file; None if one is no compose file, as the API allows."""
    found = {}
    for path, text in files.items():
        try:
            document = read_document(text, path, Report()).value
        except InvalidError:
            return None
        services = document.get("services") if isinstance(document, dict) else None
        # The project's origin has the folder of a single file, however the command has named it.
        key = posixpath.basename(path) if len(files) == 1 else posixpath.normpath(path)
        found[key] = (
            {f"{stack}_{name}" for name in services} if isinstance(services, dict) else set()
        )
    return found
