"""The handler that tells what following a repository would deploy. It stores and builds nothing."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

import msgspec
from aiohttp import web
from msgspec.structs import replace

from engine.convert.stack import WireDeployment
from engine.gate.rights import act_for_caller
from engine.gate.state import transact
from engine.git.keys import PendingKeys, name_owner
from engine.git.variables import get_stack_name
from engine.http.feature_state import SHARED
from engine.http.requests import backend_of, body_decoder, daemon_of, json_response
from engine.images.trust.hooks import with_review
from engine.routes.services.stack_plans import deployment_of
from manager.control.stacks.control import StackControl
from manager.control.stacks.revisions import Origin
from manager.controllers.git import repository
from manager.controllers.git.deployer import run_job, start_deployer
from manager.git.commits import CommitSteps
from manager.git.jobs import Remote, find_remote
from manager.git.logs import Log
from manager.git.rehearsal import Rehearsal, rehearse_follow
from manager.git.specs import list_fingerprints
from manager.store import Store, Transaction, View
from proto.deployments.gitwire import READING_SECONDS_MAX, CommitResult, ReviewRequest, WireReview
from proto.errors import InvalidError, SwarmError, TooManyRequestsError, reason_of
from proto.world import get_world
from worker.children import end_child
from worker.files import tree

_REVIEWS_MAX, _CALLER_REVIEWS_MAX = 4, 2


class _Workspaces:
    """The directories of running reviews. They are reused, so crashes leave no more than these."""

    def __init__(self) -> None:
        self._callers: dict[int, str] = {}

    @contextlib.asynccontextmanager
    async def reserve(self, state_dir: Path, caller: str) -> AsyncIterator[Path]:
        free = [number for number in range(_REVIEWS_MAX) if number not in self._callers]
        if not free or list(self._callers.values()).count(caller) >= _CALLER_REVIEWS_MAX:
            raise TooManyRequestsError("too many repositories are being read: try again")
        directory = state_dir / "git-reviews" / str(free[0])
        async with contextlib.AsyncExitStack() as stack:
            self._callers[free[0]] = caller
            stack.callback(self._callers.pop, free[0])
            await asyncio.to_thread(tree.remove, directory)
            directory.mkdir(mode=0o700, parents=True)
            stack.push_async_callback(asyncio.to_thread, tree.remove, directory)
            (directory / "checkout").mkdir()
            yield (directory / "checkout").resolve()


class _RehearsalStore:
    """What a dry run needs of a store. Each transaction is discarded."""

    def __init__(self, rehearsal: Rehearsal) -> None:
        self._rehearsal = rehearsal

    def view(self) -> View:
        return self._rehearsal.view

    head = view

    async def update[R](self, change: Callable[[Transaction], R]) -> R:
        return change(Transaction(self.view(), self._rehearsal.now))


async def review(request: web.Request) -> web.StreamResponse:
    """Read a repository with the rights that its stack would have, all of which the caller has."""
    act_for_caller(request)
    stack, asked = get_stack_name(request), await body_decoder(ReviewRequest)(request)
    keys, owner = request.app[SHARED].get(PendingKeys), name_owner(request, stack, asked.source)
    state_dir, rng = Path(backend_of(request).facts().data_root), get_world().secure_rng
    async with request.app[SHARED].get(_Workspaces).reserve(state_dir, owner.caller) as root:
        _, pair = await keys.prepare(owner, asked.source)
        rehearsal = await transact(
            request, lambda tx: rehearse_follow(tx, stack, asked, rng, lambda: pair)
        )
        remote = find_remote(rehearsal.view, rehearsal.source, rehearsal.now)
        credentials = remote.credentials
        try:
            async with asyncio.timeout(READING_SECONDS_MAX):
                polled = await repository.poll(remote)
                credentials = replace(credentials, known_hosts=polled.known_hosts)
                remote = remote._replace(credentials=credentials)
                if polled.error:
                    found = WireReview(problems=[polled.error])
                else:
                    found = await _read(request, rehearsal, remote, root)
        except TimeoutError:
            problem = f"the repository could not be read within {READING_SECONDS_MAX:.0f} s"
            found = WireReview(problems=[problem])
        except (SwarmError, OSError) as error:
            found = WireReview(problems=[reason_of(error)])
    if pair[0] and pair[0] == credentials.private_key:
        keys.keep(owner, pair, credentials.known_hosts)
    clean = Log(str(root), ()).clean
    return json_response(
        replace(
            found,
            deploy_key=credentials.public_key,
            host_keys=list_fingerprints(credentials.known_hosts),
            problems=list(dict.fromkeys(map(clean, found.problems))),
            warnings=list(dict.fromkeys(map(clean, [*rehearsal.warnings, *found.warnings]))),
        )
    )


async def _read(
    request: web.Request, rehearsal: Rehearsal, remote: Remote, root: Path
) -> WireReview:
    # The process loads its modules while git fetches.
    process = await start_deployer(daemon_of(request).find_deployer())
    try:
        commit = await repository.check_out(remote, root)
        outcome = await run_job(process, rehearsal.create_job(str(root)), Log("", ()))
    finally:
        await end_child(process)
    found = outcome.review or WireReview(problems=[outcome.error])
    try:
        if outcome.trial is not None:
            found.warnings.extend(await _try_deployment(request, rehearsal, outcome.trial))
    except SwarmError as error:
        first, *lines = error.message.split("\n  ")
        found.problems.extend(lines or [first])
    return replace(found, commit=commit.id, subject=commit.subject)


async def _try_deployment(
    request: web.Request, rehearsal: Rehearsal, trial: dict[str, Any]
) -> list[str]:
    """Return the warnings of a dry run, or raise its problems."""
    try:
        wire = msgspec.convert(trial, WireDeployment)
    except msgspec.ValidationError as error:
        raise InvalidError(f"the deployment is invalid: {error}") from None
    store = cast("Store", _RehearsalStore(rehearsal))
    stacks = StackControl(store, get_world().rng, backend_of(request).control().networks)
    deployment = await deployment_of(rehearsal.source.id, wire)
    steps = CommitSteps(rehearsal.row_id, CommitResult())
    outcome, warnings = await with_review(
        request, partial(stacks.deploy, deployment, Origin(""), is_dry_run=True, steps=steps)
    )
    return [*outcome.warnings, *warnings]
