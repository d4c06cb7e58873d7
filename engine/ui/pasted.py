"""Converts a compose file that a client has sent. Pure.

It has the request's files and variables, the stack's stored variables, and no others: `include`,
`extends`, `env_file` and the files of secrets are looked up in a dictionary.
"""

from __future__ import annotations

import contextlib
import errno
import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial

import msgspec

from engine.convert.compose import StackMemory, WireCompose, WireConverted, WireProblem
from engine.convert.stack import WireDeployment
from proto.deployments.gitwire import WireVariable
from proto.deployments.projects import WireProject
from proto.errors import InvalidError
from stack.conversion.deployment import asks_for_pull, check_size, objects_of
from stack.conversion.requests import Body, Conversion
from stack.conversion.warnings import warnings_of
from stack.document import Path, Position, read_document
from stack.loading.filenames import DOT_ENV
from stack.loading.generated import find_recipes
from stack.loading.manifest import LoadSettings, Manifest, load
from stack.project.planning import plan_project
from stack.project.texts import TextFolder
from stack.report import LimitError, LoadError, Report
from stack.schema.buildkey import is_built
from stack.schema.used_names import undefined_names
from stack.variables.dotenv import OptionalDotenv
from stack.variables.interpolation import ExpressionError, SecretVariableError, Variables
from stack.variables.stored import StoredVariables, list_passed_on, list_unset

MAIN_FILE = "compose.yaml"

# Relative paths are resolved against this. It is deep, so that `..` does not lead out of it.
_ROOT = "/<pasted>"
_DIRECTORY = _ROOT * 32
_POSITION = re.compile(r"(?P<file>[^:\n]+):(?P<line>[0-9]{1,9})(?::(?P<column>[0-9]{1,9}))?: ")
_SUBJECT = re.compile(r"(?P<noun>service|network|secret|config) (?P<name>[^ :]+)")
_REFERENCE = re.compile(r"\$\{?(\w+)")
_NOT_SENT = "only files that are sent along can be used; the server's own are never read"
_NOTHING_KNOWN = StackMemory()


class _Files:
    """The files of a request."""

    def __init__(self, asked: WireCompose) -> None:
        self._texts = {
            posixpath.normpath(posixpath.join(_DIRECTORY, name)): text.removeprefix("\ufeff")
            for name, text in {**asked.files, MAIN_FILE: asked.compose}.items()
        }

    def text(self, path: str) -> str:
        text = self._texts.get(posixpath.normpath(path))
        if text is None:
            raise FileNotFoundError(errno.ENOENT, _NOT_SENT)
        return text

    def has(self, path: str) -> bool:
        return posixpath.normpath(path) in self._texts

    def open_folder(self) -> TextFolder:
        """Leave out the compose file and the variables, which would replace a mounted `.`."""
        own = {f"{_DIRECTORY}/{MAIN_FILE}", f"{_DIRECTORY}/{DOT_ENV}"}
        return TextFolder({path: text for path, text in self._texts.items() if path not in own})

    def content(self, path: str) -> bytes:
        return self.text(path).encode()


def converted(
    stack: str,
    asked: WireCompose,
    allowed: Collection[str],
    existing: Collection[str] = (),
    memory: StackMemory = _NOTHING_KNOWN,
) -> WireConverted:
    """Return the deployment or the problems.

    Args:
        stack: the stack's name.
        asked: the request.
        allowed: what the cluster lets services have of their nodes.
        existing: the stack's secrets and configs, such as `secret shop_key`.
        memory: the stack's stored variables.
    """
    files, warnings, texts = _Files(asked), list[str](), dict[str, str]()
    text, dotenv = files.text(f"{_DIRECTORY}/{MAIN_FILE}"), f"{_DIRECTORY}/{DOT_ENV}"
    recipes = find_recipes([(MAIN_FILE, text)])
    stored = StoredVariables(memory.values, {*memory.secrets, *asked.secret_variables}, recipes)
    secrets = set(stored.secrets)
    # A new value of a secret variable must not reach a spec either.
    first = Variables(asked.variables, StoredVariables({}, secrets))
    from_file = OptionalDotenv(partial(files.text, dotenv), first, dotenv, warnings.append, stored)
    is_compose = _has_compose_meaning(asked, memory)
    variables = Variables(first, from_file, stored, {"PWD": "."} if is_compose else {})
    settings = LoadSettings(
        directory=_DIRECTORY,
        home=f"{_DIRECTORY}/~",
        variables=variables,
        read=files.text,
        partial_dotenvs=[dotenv],
        profiles=frozenset(asked.profiles),
        note_compose_file=texts.__setitem__,
        warn=warnings.append,
        is_compose=is_compose,
        stack=stack,
    )
    problems: list[str] = []
    deployment = project = None
    try:
        manifest = load([(MAIN_FILE, text)], settings)
    except LoadError as error:
        manifest, problems = error.manifest, error.message.split("\n")
        for name, service in manifest["services"].items():
            problems += (f"service {name}: {why}" for why in undefined_names(manifest, service))
    problems += (*_needs_of_a_client(manifest), *_find_lacking(variables, memory))
    hidden = secrets | _find_only_secret(manifest, texts.values())
    given = list(_list_given(from_file, hidden, warnings.append))
    _fill_new_secrets(manifest, given, secrets - asked.variables.keys())
    if is_compose:
        plan = plan_project(stack, manifest, _DIRECTORY, memory.project, files.open_folder())
        manifest, project = plan.manifest, WireProject("", plan.mounts, False, plan.replaced_binds)
        problems += plan.problems
        warnings += plan.warnings
    if not problems:
        warnings += (*warnings_of(manifest, allowed), *_keep(stack, manifest, files, existing))
        conversion = Conversion(stack, manifest, allowed)
        try:
            body, specs = objects_of(conversion, variables, files.content)
            body |= {"Variables": sorted(variables.found), "Project": msgspec.to_builtins(project)}
            body["Services"] = _list_services(stack, manifest, specs)
            passed_on = list_passed_on(manifest)
            unset = list_unset(variables, memory.last_used, passed_on, texts.values())
            body["Substitutions"] = unset
            check_size(stack, body := body | {"ComposeFiles": texts, "Prune": asked.prune})
            problems += conversion.faults()
            deployment = None if problems else msgspec.convert(body, WireDeployment)
        except InvalidError as error:
            problems += error.message.split("\n")
    places = _places(stack, manifest, text)
    lines = {subject: position.line for subject, position in places.items()}
    return WireConverted(
        _located(problems, places), _located(warnings, places), lines, deployment, given
    )


def _has_compose_meaning(asked: WireCompose, memory: StackMemory) -> bool:
    meaning = memory.project.meaning
    return meaning == "compose" if meaning else asked.compose_meaning


def _find_lacking(variables: Variables, memory: StackMemory) -> list[str]:
    """Name the unset variables of a stack that runs, unless the leader knows which it had."""
    if memory.last_used or not memory.is_deployed:
        return []
    # Docker's client and earlier versions do not record which variables they had.
    return [
        f"the variable {name} is not set, and would be empty: set it, with {name}= for no value"
        for name in sorted(variables.unset)
    ]


def _find_only_secret(manifest: Manifest, texts: Iterable[str]) -> set[str]:
    """Return the variables that feed a secret, and appear in no spec."""
    names = {item.get("environment", "") for item in manifest.get("secrets", {}).values()}
    for text in texts:
        names -= set(_REFERENCE.findall(text))
    for item in manifest.get("configs", {}).values():
        names.discard(item.get("environment", ""))
    for service in manifest["services"].values():
        names -= set(service.get("environment", ()))
    return names


def _fill_new_secrets(manifest: Manifest, given: list[WireVariable], names: set[str]) -> None:
    """Put the new values of secret variables into their secrets, so that the plan has them."""
    values = {row.name: row.value for row in given if row.secret and row.name in names}
    for item in manifest.get("secrets", {}).values():
        if item.get("environment") in values:
            item["content"] = values[item.pop("environment")]


def _list_given(
    dotenv: Mapping[str, str], secrets: Collection[str], warn: Callable[[str], None]
) -> Iterator[WireVariable]:
    """Yield the variables of the request's .env; an empty value cannot be a secret one."""
    try:
        for name in dotenv:
            try:
                value = dotenv[name]
            except SecretVariableError:
                warn(f"{name} uses a secret variable and is not stored: set it in the compose file")
            except ExpressionError as error:
                warn(error.message)
            else:
                yield WireVariable(name=name, value=value, secret=name in secrets and bool(value))
    except LimitError as error:
        warn(error.message)


def _list_services(stack: str, manifest: Manifest, specs: Mapping[str, Body]) -> list[Body]:
    """As in `stack deploy`, a service with data keeps its image unless the file asks for a pull."""
    services = []
    for spec in specs.values():
        keys = manifest["services"][spec["Name"].removeprefix(f"{stack}_")]
        services.append({"Spec": spec, "KeepImage": True, "HoldImage": not asks_for_pull(keys)})
    return services


def _keep(stack: str, manifest: Manifest, files: _Files, existing: Collection[str]) -> list[str]:
    """Leave the secrets and configs as they are whose files were not sent; return the warnings."""
    warnings = []
    for noun in ("secret", "config"):
        items = manifest.get(f"{noun}s", {})
        for key, item in items.items():
            name = item.get("name") or f"{stack}_{key}"
            if "file" in item and not files.has(item["file"]) and f"{noun} {name}" in existing:
                items[key] = {"external": True, "name": name}
                warnings.append(f"{noun} {name} stays as it is, since its file was not sent")
    return warnings


def _needs_of_a_client(manifest: Manifest) -> Iterator[str]:
    """Yield what works only with the directory of a compose file."""
    for name, service in manifest["services"].items():
        if is_built(service):
            yield (
                f"service {name}: a pasted file has no build context: build the image with "
                "swarm build, and name it under image"
            )
        for volume in service.get("volumes", ()):
            if volume.get("type") == "bind" and volume.get("source", "").startswith(_ROOT):
                yield (
                    f"service {name}: the bind mount at {volume.get('target')} has a relative "
                    "source, but a pasted file has no directory: use an absolute path on the node"
                )


def _places(stack: str, manifest: Manifest, text: str) -> dict[str, Position]:
    """Return where each object is defined, by its key and by its name in the cluster."""
    positions: Mapping[Path, Position] = {}
    with contextlib.suppress(InvalidError):  # It has been reported.
        positions = read_document(text, MAIN_FILE, Report()).positions
    places: dict[str, Position] = {}
    for noun in ("service", "network", "secret", "config"):
        for key, item in manifest.get(f"{noun}s", {}).items():
            if (position := positions.get((f"{noun}s", key))) is not None:
                names = (key, item.get("name") or f"{stack}_{key}")
                places |= {f"{noun} {name}": position for name in names}
    return places


def _located(messages: Iterable[str], places: Mapping[str, Position]) -> list[WireProblem]:
    found = []
    for written in dict.fromkeys(messages):
        message = written.strip().replace(f"{_DIRECTORY}/", "").replace(f"{_ROOT}/", "")
        message, subject = message.replace(_ROOT, ""), _SUBJECT.match(message)
        if subject and subject[0] in places:
            found.append(WireProblem(*places[subject[0]], message))
        elif at := _POSITION.match(message):
            line, column = int(at["line"]), int(at["column"] or 0)
            found.append(WireProblem(at["file"], line, column, message[at.end() :]))
        else:
            found.append(WireProblem(MAIN_FILE, 0, 0, message.removeprefix(f"{MAIN_FILE}: ")))
    return found
