"""The revisions of stacks. As in `spec.py`, fields are only ever added at the end."""

from __future__ import annotations

from collections.abc import Mapping

from proto.objects.spec import Stored


class ProjectMount(Stored, frozen=True):
    """What has become of a path of a project that services mount.

    Attributes:
        source: the path, relative to the project's folder: `./data`.
        kind: `files`, `volume` or `host`.
        place: the volume's name, or the path on the node.
        subpath: where the source is in the volume.
        parts: the names of the secrets that have its files, or the volume's first content.
        is_used: False if no service mounts it any more, and only the choice is remembered.
        follows_mode: whether files are writable unless mounted with `:ro`; not those of 0.3.
        uses: the services that mount it, each with its target; also removed ones.
    """

    source: str
    kind: str
    place: str = ""
    subpath: str = ""
    parts: tuple[str, ...] = ()
    is_used: bool = True
    follows_mode: bool = False
    uses: tuple[tuple[str, str], ...] = ()


class StackProject(Stored, frozen=True):
    """Gives a stack Compose's meaning. `origin` is the project's repository or folder."""

    origin: str = ""
    mounts: tuple[ProjectMount, ...] = ()


class LeftProject(Stored, frozen=True):
    """The mounts of a removed stack, for its successor. `id` is `COLLECTION STACK`."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    collection: str = "/"
    mounts: tuple[ProjectMount, ...] = ()


class StackRevision(Stored, frozen=True):
    """A stack as it was after one deployment.

    Attributes:
        stack: the stack's name.
        number: counts the revisions of the stack, from 1.
        description: how it came about, such as `rollback to 2`.
        user: who asked for it; "" if that is not known.
        request_id: identifies the last request that led to it, so that a retry is recognised.
        summary: the changes from the state before it, in a few words.
        service_count: how many services it has.
        file_versions: the IDs of the `FileVersion`s that it uses, which are therefore kept.
        data: the specs and compose files, compressed by `manager.store.stacks.state`. It has no
            contents of secrets or configs.
        has_failed: whether one of its updates, migrations or new services has failed.
        images: the digests of its images in the cluster's store, which are therefore kept.
        variables: the names of the variables for which its files had values.
        project: None if its files have the meaning of `docker stack`.
        substitutions: a `Substitution` for each variable that did not get its stored value.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    number: int = 0
    description: str = ""
    user: str = ""
    request_id: str = ""
    summary: str = ""
    service_count: int = 0
    file_versions: tuple[str, ...] = ()
    data: bytes = b""
    has_failed: bool = False
    images: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    project: StackProject | None = None
    substitutions: Mapping[str, str] = {}
