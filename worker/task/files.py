"""Converts the secrets and configs of a task to files for its container. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from gotext import template
from gotext.functions import SERVICE_FUNCTIONS, Function
from proto.errors import InvalidError
from proto.objects import FileTarget, contents_of, file_version_id
from proto.parsing.names import clean_target, path_of_file
from proto.sessions.assignments import Assignment, FileContent
from worker.runtime.api import ContainerFile
from worker.task.container import PlannedMount, Templates

EXPANDED_CHARACTERS_MAX = 1024 * 1024


class _Asked(msgspec.Struct, frozen=True):
    """A secret or config that a service uses."""

    id: str
    name: str
    file: FileTarget
    is_secret: bool

    @property
    def target(self) -> str:
        """The file's path in the container."""
        return path_of_file(self.file.name, is_secret=self.is_secret)


def file_ids_of(assignment: Assignment) -> tuple[str, ...]:
    """Return the IDs of the secrets and configs that a task uses."""
    return tuple(file_version_id(*content) for content in contents_of(assignment.spec).items())


def files_of(
    assignment: Assignment,
    contents: Mapping[str, FileContent],
    templates: Templates,
    env: Sequence[str],
) -> tuple[ContainerFile, ...]:
    """Return the files for a task's container, with expanded templates.

    Args:
        assignment: the task with the spec of its service.
        contents: the contents of all its secrets and configs, by their IDs.
        templates: the values for templates.
        env: the environment variables of its container, as `NAME=value`.

    Raises:
        InvalidError: a template cannot be expanded, or an owner is not a number.
    """
    asked, embedded = _asked(assignment), list[ContainerFile]()
    if _has_own_labels(assignment):
        from worker.task.embedded import convert_embedded  # noqa: PLC0415 -- late

        embedded, names, env = convert_embedded(assignment.spec.task.container, contents, env)
        asked = [file for file in asked if not (file.is_secret and file.file.name in names)]
    functions = _functions(asked, contents, env)
    # One budget for all files, as the daemon does nothing else meanwhile.
    budget = template.Budget()
    return tuple(
        ContainerFile(
            target=one.target,
            data=_expanded(one, contents[one.id], templates, functions, budget),
            uid=_number(one, "uid", one.file.uid),
            gid=_number(one, "gid", one.file.gid),
            mode=one.file.mode & 0o7777,
        )
        for one in asked
    ) + tuple(embedded)


def list_archive_targets(assignment: Assignment, *, is_seed: bool) -> frozenset[str]:
    """Return the clean targets of a task's seeds, or of its other archives."""
    if not _has_own_labels(assignment):
        return frozenset()
    from proto.containers.archives import parse_archives  # noqa: PLC0415 -- late

    archives = parse_archives(assignment.spec.task.container.labels)
    return frozenset(clean_target(a.target) for a in archives if a.is_seed is is_seed)


def drop_covered_mounts(
    assignment: Assignment, planned: Sequence[PlannedMount]
) -> tuple[PlannedMount, ...]:
    """Leave out the volumes of the image whose place an archive takes."""
    covered = list_archive_targets(assignment, is_seed=False)
    return tuple(plan for plan in planned if clean_target(plan.mount.target) not in covered)


def _has_own_labels(assignment: Assignment) -> bool:
    """Tell whether a task may have embedded secrets, without loading their modules."""
    return any(label.startswith("swarm.") for label in assignment.spec.task.container.labels)


def _asked(assignment: Assignment) -> list[_Asked]:
    container, version = assignment.spec.task.container, file_version_id
    return [
        *(
            _Asked(version(one.secret_id, one.version), one.secret_name, one.file, is_secret=True)
            for one in container.secrets
        ),
        *(
            _Asked(version(one.config_id, one.version), one.config_name, one.file, is_secret=False)
            for one in container.configs
        ),
    ]


def _functions(
    asked: Sequence[_Asked], contents: Mapping[str, FileContent], env: Sequence[str]
) -> dict[str, Function]:
    """Make `secret`, `config` and `env`. Source: swarmkit `template/getter.go`.

    The first two take the name that the file has in the container, as it is there.
    """
    variables = dict(entry.split("=", 1) for entry in env if "=" in entry)

    def reader(*, is_secret: bool) -> Function:
        known = {one.file.name: one.id for one in asked if one.is_secret is is_secret}
        noun = "secret" if is_secret else "config"

        def read(name: object) -> str:
            if name not in known:
                raise InvalidError(f"{noun} target {name} not found")
            return contents[known[str(name)]].data.decode("utf-8", "surrogateescape")

        return Function(read, 1, 1)

    return {
        **SERVICE_FUNCTIONS,
        "secret": reader(is_secret=True),
        "config": reader(is_secret=False),
        "env": Function(lambda name: variables.get(str(name), ""), 1, 1),
    }


def _expanded(
    asked: _Asked,
    content: FileContent,
    templates: Templates,
    functions: Mapping[str, Function],
    budget: template.Budget,
) -> bytes:
    if not content.is_template:
        return content.data
    noun = "secret" if asked.is_secret else "config"
    try:
        source = content.data.decode("utf-8", "surrogateescape")
        parsed = template.parse(source, name=asked.name, functions=functions)
        text = parsed.render(templates.data, output_max=EXPANDED_CHARACTERS_MAX, budget=budget)
    except InvalidError as error:
        # Errors of templates have the position and the reason, but never the text, which may be
        # secret.
        raise InvalidError(f"failed to expand {noun} {asked.name}: {error.message}") from None
    return text.encode("utf-8", "surrogateescape")


def _number(asked: _Asked, what: str, text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text) < 2**32 - 1):
        raise InvalidError(
            f"the {what} of {asked.name} in the container is {text[:20]!r}: it must be a number"
        )
    return int(text)
