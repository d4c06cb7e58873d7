"""Finds a stack's compose files and files of variables.

Source: `toProjectOptions` of Docker Compose, and `cli/options.go` of compose-go.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cli.commands.stacks.inputs import Inputs
from cli.errors import CommandError
from cli.files.contentfile import given_text, read_text
from cli.parsing.flags import Flags, boolean
from proto.errors import InvalidError
from stack.compose.projectname import find_project_name
from stack.loading.filenames import COMPOSE_FILES, DEFAULT_FILES, DOT_ENV, find_default_files
from stack.variables.dotenv import OptionalDotenv, read_dotenv
from stack.variables.interpolation import Variables
from stack.variables.stored import StoredVariables

_NO_ENV_FILE = "none"


class NoFilesError(CommandError):
    """No compose file was named, and none was found."""

    def __init__(self) -> None:
        """Say how to name one."""
        super().__init__(
            "specify a Compose file (with --compose-file): the current directory has no "
            f"{DEFAULT_FILES[0]}"
        )


class EnvFiles(NamedTuple):
    """The files of variables.

    Attributes:
        named: the paths and texts of those that the user has named; later ones win.
        folders: where a `.env` counts if there are none; earlier ones win.
        is_off: whether the user wants no `.env`.
        is_chosen: whether a flag has said all this, and not the shell.
    """

    named: Sequence[tuple[str, str]] = ()
    folders: Sequence[str] = ()
    is_off: bool = False
    is_chosen: bool = False

    @property
    def dotenvs(self) -> list[str]:
        """The path of each folder's `.env`, which need not exist."""
        paths = (os.path.normpath(Path(folder, DOT_ENV)) for folder in self.folders)
        return list(dict.fromkeys(paths))

    def read_variables(
        self,
        stored: Mapping[str, str] = {},
        secrets: Sequence[str] = (),
        warn: Callable[[str], None] = lambda _message: None,
    ) -> Variables:
        """Return those of the shell, the files and the stack, whose `secrets` win over `.env`."""
        if self.named or self.is_off:
            values: dict[str, str] = {}
            for path, text in self.named:
                values |= read_dotenv(text, os.environ, path, values, stored)
            return Variables(os.environ, values, stored)
        # A laptop's passwords are for the laptop, also where other lines of the file use them.
        first = Variables(os.environ, StoredVariables({}, secrets)) if secrets else os.environ
        files: list[Mapping[str, str]] = []
        for path in self.dotenvs:
            read = partial(read_text, path, "surrogateescape")
            files.append(OptionalDotenv(read, Variables(first, *files), path, warn, stored))
        return Variables(first, *files, stored)


class FoundFiles(NamedTuple):
    """What a stack is read from.

    Attributes:
        files: the names and texts of the compose files.
        directory: the one to which relative paths refer.
        is_named: whether a flag has named them.
        is_in_parent: whether they are above the current directory.
    """

    files: Sequence[tuple[str, str]]
    directory: str
    env: EnvFiles
    is_named: bool
    is_in_parent: bool

    def describe(self) -> str:
        """Say which compose files these are."""
        place = f" in {self.directory}" * self.is_in_parent
        return " and ".join(name for name, _ in self.files) + place


def find_files(flags: Flags, inputs: Inputs) -> FoundFiles:
    """Read the files that the flags name, or else those of the project that the user is in.

    Raises:
        SwarmError: there are none, or one cannot be read.
    """
    env = _find_env_files(flags, inputs)
    names = [path for given in flags.many("compose-file") for path in given.split(",")]
    folder, is_named = Path(), bool(names)
    if not names:
        env = env._replace(folders=[working_directory()])
        inputs.add_file(DOT_ENV)
        folder, names = _search(env) if flags.is_on("compose") else _look_in(folder)
    if not names:
        raise NoFilesError
    first = folder / names[0]
    directory = str((first if first.is_absolute() else Path(working_directory(), first)).parent)
    paths = [str(folder / name) if folder.is_absolute() else name for name in names]
    for path in (*paths, str(Path(directory, DOT_ENV))):
        inputs.add_file(path)
    files = list(zip(names, map(given_text, paths), strict=True))
    env = env._replace(folders=[*env.folders, directory])
    return FoundFiles(files, directory, env, is_named, folder.is_absolute())


def lacks_files(flags: Flags) -> bool:
    """Tell whether the user has named no compose file, and is in no project."""
    if flags.many("compose-file") or _look_in(Path())[1]:
        return False
    env = _find_env_files(flags, Inputs())._replace(folders=[working_directory()])
    return not _search(env)[1]


def _find_env_files(flags: Flags, inputs: Inputs) -> EnvFiles:
    shell = os.environ if flags.is_on("compose") else dict[str, str]()
    paths = flags.many("env-file") or shell.get("COMPOSE_ENV_FILES", "").split(",")
    named = [path for path in paths if path not in {"", _NO_ENV_FILE}]
    for path in named:
        inputs.add_file(path)
    try:
        is_off = boolean(shell.get("COMPOSE_DISABLE_ENV_FILE") or "0")
    except InvalidError as error:
        raise CommandError(f"COMPOSE_DISABLE_ENV_FILE {error.message}") from None
    texts = [(path, given_text(path)) for path in named]
    return EnvFiles(texts, (), is_off or _NO_ENV_FILE in paths, "env-file" in flags)


def _search(env: EnvFiles) -> tuple[Path, list[str]]:
    """Return a folder and names in it: by `COMPOSE_FILE`, or the nearest that has a project."""
    variables = env.read_variables()
    separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
    if names := list(filter(None, variables.get("COMPOSE_FILE", "").split(separator))):
        return Path(), names
    places: list[tuple[Path, Sequence[str]]] = [(Path(), DEFAULT_FILES)]
    places += ((parent, COMPOSE_FILES) for parent in Path(working_directory()).parents)
    found = (_look_in(folder, candidates) for folder, candidates in places)
    return next((pair for pair in found if pair[1]), (Path(), []))


def _look_in(folder: Path, candidates: Sequence[str] = DEFAULT_FILES) -> tuple[Path, list[str]]:
    return folder, find_default_files(lambda name: (folder / name).exists(), candidates)


def working_directory() -> str:
    """Return the current directory.

    Raises:
        CommandError: it was removed.
    """
    try:
        return str(Path.cwd())
    except FileNotFoundError:
        raise CommandError("the current directory was removed") from None


def name_project(found: FoundFiles) -> str:
    """Return the stack that `swarm up` would deploy."""
    directory = os.path.normpath(found.directory)
    return find_project_name(found.files, found.env.read_variables(), directory)
