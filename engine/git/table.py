"""The routes for stack variables and stacks from git. Their handlers are loaded at first use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.gate.route import Audience, Body, Consistency, Doc, Place, Route
from engine.gate.state import view_of
from engine.gate.targets import listed
from engine.http.requests import body_decoder, flag, json_response
from engine.routes.services.stacks import ANY_STACK
from manager.store.git_sources import create_unfollowed_error
from proto.deployments.gitwire import (
    REVIEW_PATH,
    SOURCES_PATH,
    WEBHOOK_BYTES_MAX,
    WEBHOOK_PATH,
    FailedBuild,
    FollowChange,
    ReviewRequest,
    VariablesChange,
    WireGitDeployment,
    WireGitLog,
    WireReview,
    WireSource,
    WireVariable,
    WireVariables,
)
from proto.deployments.movewire import WireStackMove
from proto.deployments.stacks import check_stack_name
from proto.late import LateName, call_late
from proto.objects import GitDeployment, StackSource

if TYPE_CHECKING:
    import engine.git.moving
    import engine.git.review
    import engine.git.sources
    import engine.git.variables
else:
    engine = LateName("engine")

_FOLLOW_BYTES_MAX = 128 * 1024
_STACK = "/stacks/v1/{name}"
_COLLECTION = {"collection": "The collection of a stack that does not exist yet."}
_PREVIEWS = {"previews": "With 1, the variables that the stack's previews get."}


def _describe_variables(_request: web.Request, change: VariablesChange) -> Mapping[str, str]:
    """Name the variables for the audit log; an invalid name may be a misplaced value."""
    names = {"set": [variable.name for variable in change.set], "removed": change.remove}
    return {key: ",".join(filter(str.isidentifier, found)) for key, found in names.items()}


def _describe_follow(_request: web.Request, change: FollowChange) -> Mapping[str, str]:
    """Leave out an address that may have a password, which the handler refuses."""
    url = change.url or ""
    is_plain = "@" not in url or (url.startswith(("git@", "ssh://git@")) and url.count("@") == 1)
    given = (name for name in change.__struct_fields__ if getattr(change, name) is not None)
    return {
        "url": url if is_plain and "?" not in url else "",
        "ref": change.branch or change.tag or "",
        "account": change.account or "",
        "fields": ",".join(given),
    }


def _if_followed(handler: Handler, *, is_list: bool = False) -> Handler:
    """Answer without loading a handler while no stack follows git; `stack rm` and the UI ask."""

    async def handle(request: web.Request) -> web.StreamResponse:
        if len(view_of(request).table(StackSource)):
            return await handler(request)
        if is_list:
            return json_response([])
        check_stack_name(request.match_info["name"])
        raise create_unfollowed_error(request.match_info["name"])

    return handle


def _if_deployed(handler: Handler) -> Handler:
    async def handle(request: web.Request) -> web.StreamResponse:
        has_rows = len(view_of(request).table(GitDeployment))
        return await handler(request) if has_rows else json_response([])

    return handle


ROUTES = (
    Route(
        *("GET", f"{_STACK}/variables", call_late(engine.git.variables.list_variables)),
        *("stack.inspect", ANY_STACK),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the variables of a stack, without the values of secret ones.",
            query=_COLLECTION | _PREVIEWS,
            response=WireVariables,
        ),
    ),
    Route(
        *("POST", f"{_STACK}/variables", call_late(engine.git.variables.change)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(VariablesChange)),
        audited_query=("collection", "previews"),
        audit_details=_describe_variables,
        doc=Doc(
            "Set and remove variables of a stack; this deploys nothing.",
            query=_COLLECTION | _PREVIEWS,
            request=VariablesChange,
            response=WireVariables,
        ),
    ),
    Route(
        "POST",
        f"{_STACK}/variables/show",
        call_late(engine.git.variables.show),
        "stack.deploy",
        ANY_STACK,
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("collection", "variable"),
        doc=Doc(
            "Return the value of a generated variable; the audit log records this.",
            query=_COLLECTION | {"variable": "Its name."},
            response=WireVariable,
        ),
    ),
    Route(
        *("POST", f"{_STACK}/move", call_late(engine.git.moving.move)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=("collection", "dryRun"),
        doc=Doc(
            "Move a stack to another collection, with its data; this replaces no task.",
            query={"collection": "Its new collection.", "dryRun": "With 1, change nothing."},
            response=WireStackMove,
        ),
    ),
    Route(
        *("GET", SOURCES_PATH),
        _if_followed(call_late(engine.git.sources.list_sources), is_list=True),
        *("stack.inspect", listed("stack")),
        consistency=Consistency.FRESH,
        doc=Doc("List the stacks that follow git, and their previews.", response=list[WireSource]),
    ),
    Route(
        *("GET", f"{_STACK}/follow", _if_followed(call_late(engine.git.sources.inspect))),
        *("stack.inspect", ANY_STACK),
        consistency=Consistency.FRESH,
        doc=Doc("Describe what a stack follows, with its drift.", response=WireSource),
    ),
    Route(
        *("POST", f"{_STACK}/follow", call_late(engine.git.sources.follow)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(FollowChange), _FOLLOW_BYTES_MAX),
        audited_query=("collection",),
        audit_details=_describe_follow,
        doc=Doc(
            "Let a stack follow a git repository, or change how it does.",
            query=_COLLECTION,
            request=FollowChange,
            response=WireSource,
        ),
    ),
    Route(
        *("POST", REVIEW_PATH, call_late(engine.git.review.review)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(ReviewRequest)),
        audited_query=("collection",),
        audit_details=lambda request, asked: {
            "git": "review",
            **_describe_follow(request, asked.source),
        },
        doc=Doc(
            "Read a repository, and tell what following it would deploy; it changes nothing.",
            query=_COLLECTION,
            request=ReviewRequest,
            response=WireReview,
        ),
    ),
    Route(
        *("DELETE", f"{_STACK}/follow", call_late(engine.git.sources.unfollow)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audit_details=lambda _request, _body: {"git": "unfollow"},
        doc=Doc("Stop following, and remove the previews; the services stay.", status=204),
    ),
    Route(
        *("POST", f"{_STACK}/redeploy", call_late(engine.git.sources.redeploy)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.ONCE,
        audited_query=("accept",),
        audit_details=lambda request, _body: {
            "git": "redeploy --force" if flag(request, "force") else "redeploy"
        },
        doc=Doc(
            "Have the newest commit built and deployed again.",
            query={
                "force": "With 1, despite a missing file or variable, or a new mode.",
                "accept": "The harms for which the last commit was refused, separated by commas.",
            },
            response=WireSource,
        ),
    ),
    Route(
        *("GET", f"{_STACK}/deployments"),
        _if_deployed(call_late(engine.git.sources.list_history)),
        *("stack.inspect", ANY_STACK),
        consistency=Consistency.FRESH,
        doc=Doc(
            "List the deployments of commits with their outcomes, newest first.",
            query={"all": "With 1, also the deployments and rollbacks of clients."},
            response=list[WireGitDeployment],
        ),
    ),
    Route(
        *("POST", f"{_STACK}/deployments", call_late(engine.git.sources.record_failure)),
        *("stack.deploy", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.ONCE,
        body=Body(body_decoder(FailedBuild)),
        audit_details=lambda _request, _body: {"build": "failed"},
        doc=Doc("Record a deployment whose build has failed.", request=FailedBuild, status=204),
    ),
    Route(
        *("GET", f"{_STACK}/deployments/{{id}}", call_late(engine.git.sources.inspect_deployment)),
        *("stack.inspect", ANY_STACK),
        consistency=Consistency.FRESH,
        doc=Doc("Describe a deployment; that of a commit has a log.", response=WireGitLog),
    ),
    Route(
        *("POST", f"{WEBHOOK_PATH}{{name}}", call_late(engine.git.sources.receive_webhook)),
        *("stack.notify", ANY_STACK),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(bytes_max=WEBHOOK_BYTES_MAX),
        audience=Audience.ANYONE,
        is_audited=False,
        doc=Doc("Wake the poll of a stack; signed as by GitHub, GitLab or Gitea.", status=204),
    ),
)
