"""Describes what a checkout would deploy. It builds nothing, and has no access to the API."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from cli.commands.stacks.files import LoadedStack
from cli.commands.stacks.preflight import build_trial, list_problems
from cli.parsing.flags import Flags
from cli.program import Console
from node.git.adapt import list_routes
from node.git.checkout import Checkout
from node.git.images import find_missing_inputs
from node.git.loading import Notes, is_for_development, read_commit
from proto.deployments.gitwire import (
    CommitJob,
    JobOutcome,
    WireNeededVariable,
    WireReview,
    WireReviewedService,
)
from proto.errors import InvalidError, SwarmError
from proto.text import printable
from stack.conversion.requests import Conversion
from stack.conversion.warnings import warnings_of

_CANDIDATE = re.compile(r"(?=.*(?:compose|stack))[\w. -]+\.ya?ml")
_EXAMPLE_FILES = (".env.example", ".env.sample", ".env.template", ".env.dist", "example.env")
_EXAMPLE = re.compile(r"^(?:export +)?([A-Za-z_]\w*) *=(.*)", re.MULTILINE | re.ASCII)
_NAMED_VARIABLE = re.compile(r"variable \W?(\w+)")


def review_commit(console: Console, job: CommitJob) -> JobOutcome:
    """Return the review, and the request with which the leader looks for further problems."""
    assert job.review is not None
    notes, review = Notes(), WireReview(candidates=_list_candidates(job))
    try:
        loaded, builds = read_commit(console, job, notes)
    except SwarmError as error:
        return JobOutcome(review=replace(review, problems=_clean([error.message])))
    services, allowed = loaded.manifest["services"], job.review.allowed
    conversion, trial = Conversion(job.stack, loaded.manifest, allowed), None
    problems = [*list_problems(loaded, conversion), *find_missing_inputs(job, builds)]
    try:
        if services:
            trial = build_trial(Flags(prune=True), job.stack, loaded, conversion, builds)
    except InvalidError as error:
        problems += error.message.split("\n")
    review = replace(
        review,
        files=notes.chosen,
        development_files=list(filter(is_for_development, notes.chosen)),
        services=[_describe(name, row, is_built=name in builds) for name, row in services.items()],
        variables=list(_list_needed(job, loaded)),
        mounts=_clean(notes.mounts),
        problems=_clean(problems),
        warnings=_clean([*notes.warnings, *warnings_of(loaded.manifest, allowed)]),
    )
    return JobOutcome(review=review, trial=trial)


def _clean(texts: list[str]) -> list[str]:
    return [text.encode(errors="replace").decode() for text in texts]


def _list_candidates(job: CommitJob) -> list[str]:
    directory = Path(job.root, job.directory)
    if not (Checkout(job.root).contains(str(directory)) and directory.is_dir()):
        return []
    return sorted(path.name for path in directory.iterdir() if _CANDIDATE.fullmatch(path.name))


def _describe(name: str, service: dict[str, Any], *, is_built: bool) -> WireReviewedService:
    ports = [
        f"{port.get('host_ip') or '*'}:{port.get('published') or 'any'}"
        f"->{port.get('target')}/{port.get('protocol') or 'tcp'}"
        for port in service.get("ports", ())
    ]
    image = "" if is_built else service.get("image", "")
    return WireReviewedService(name=name, image=image, ports=ports, routes=list_routes(service))


def _read_examples(checkout: Checkout, directory: Path) -> dict[str, str]:
    """Return the variables of the file that users copy to `.env`, unless that is committed."""
    for name in (".env", *_EXAMPLE_FILES):
        try:
            text = checkout.read(str(directory / name))
        except OSError:  # Most repositories lack most of these.
            continue
        return {} if name == ".env" else dict(_EXAMPLE.findall(text))
    return {}


def _list_needed(job: CommitJob, loaded: LoadedStack) -> Iterator[WireNeededVariable]:
    """Yield the variables without a value; first those that have no default, or cause problems."""
    assert loaded.settings is not None
    variables = loaded.variables
    examples = _read_examples(Checkout(job.root), Path(loaded.settings.directory))
    required = variables.unset.union(_NAMED_VARIABLE.findall("\n".join(loaded.problems)))
    names = variables.missing.union(examples).difference(variables.found, job.values, job.secrets)
    for name in sorted(filter(str.isidentifier, names), key=lambda n: (n not in required, n)):
        example = printable(examples.get(name, "").strip().strip("\"'"), 200)
        yield WireNeededVariable(name=name, required=name in required, example=example)
