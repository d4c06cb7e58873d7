"""The handler that moves a stack to another collection."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from engine.gate.rights import act_for_caller
from engine.gate.state import transact
from engine.git.variables import get_stack_name
from engine.http.requests import backend_of, flag, json_response
from engine.images.trust.hooks import with_review
from engine.nodes.resources.inventory import finish_moves, refresh_names
from manager.control.admission import finish_admission
from manager.control.specs.authorization import volume_names
from manager.control.stacks.moving.people import describe_move
from manager.git.moving import move_with_source
from manager.store import Transaction
from manager.trust.review import Review
from proto.access.collections import COLLECTION_PARAMETER, parse_collection
from proto.deployments.movewire import WireStackMove
from proto.errors import InvalidError
from proto.parsing.names import is_volume_name


async def move(request: web.Request) -> web.StreamResponse:
    """Move a stack; with `dryRun`, only say what that would do."""
    stack, is_dry_run = get_stack_name(request), flag(request, "dryRun")
    if not request.query.get(COLLECTION_PARAMETER):
        raise InvalidError(f"moving a stack requires the parameter {COLLECTION_PARAMETER}")
    target = parse_collection(request.query[COLLECTION_PARAMETER])
    act_for_caller(request)

    def change(parent: Transaction, review: Review | None) -> WireStackMove:
        before, tx = parent.to_view(), Transaction(parent, parent.now) if is_dry_run else parent
        report = describe_move(before, tx, move_with_source(tx, stack, target, review))
        if is_dry_run:
            finish_admission(tx)
        return report

    async def run(review: Review | None = None) -> WireStackMove:
        return await transact(request, partial(change, review=review))

    services = backend_of(request).control().view().services.find("stack", stack)
    names = {name for service in services for name in volume_names(service.spec.task)}
    await refresh_names(request, set(filter(is_volume_name, names)))
    report, warnings = await with_review(request, run)
    report.warnings += warnings
    if not is_dry_run:
        await finish_moves(request, backend_of(request).control().view())
    return json_response(report)
