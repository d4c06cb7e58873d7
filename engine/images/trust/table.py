"""The routes for signatures and image policies. `engine.images.trust` has their handlers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from aiohttp import web

from engine.consistency.attempts import Kind
from engine.gate.route import Body, Consistency, Doc, Place, Route
from engine.gate.targets import DAEMON, Scope, Target, listed, whole
from engine.http.requests import body_decoder
from proto.access.collections import COLLECTION_PARAMETER
from proto.images.trust import (
    POLICIES_PATH,
    SIGNATURES_PATH,
    NewSignatures,
    PolicyChange,
    PolicySpec,
    SignedImage,
    WirePolicy,
)
from proto.late import LateName, call_late

if TYPE_CHECKING:
    import engine.images.trust.policies
    import engine.images.trust.signatures
else:
    engine = LateName("engine")

_BODY_BYTES_MAX = 64 * 1024
_COLLECTION = {COLLECTION_PARAMETER: "The policy's collection; by default `/`, the cluster."}
# The handler decides, since the image may be in a public repository or in another registry.
_REPOSITORY = Target("repo", Scope.WHOLE, may_be_absent=True)
_AUTH = {"X-Registry-Auth": "The credentials for the image's registry."}


def _details(_request: web.Request, spec: PolicySpec) -> Mapping[str, str]:
    mode = "warn-only" if spec.warn_only else "enforce"
    return {"keys": str(len(spec.keys)), "max-severity": spec.max_severity, "mode": mode}


ROUTES = (
    Route(
        "GET",
        POLICIES_PATH,
        call_late(engine.images.trust.policies.list_all),
        "trust.list",
        listed("trust"),
        consistency=Consistency.FRESH,
        doc=Doc("List the image policies that apply to the caller.", response=list[WirePolicy]),
    ),
    Route(
        "POST",
        POLICIES_PATH,
        call_late(engine.images.trust.policies.require),
        "trust.update",
        whole("trust"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        body=Body(body_decoder(PolicySpec), _BODY_BYTES_MAX),
        audited_query=(COLLECTION_PARAMETER,),
        audit_details=_details,
        doc=Doc(
            "Require signatures, a highest severity or both for the images of a collection.",
            query=_COLLECTION,
            request=PolicySpec,
            response=PolicyChange,
        ),
    ),
    Route(
        "DELETE",
        POLICIES_PATH,
        call_late(engine.images.trust.policies.remove),
        "trust.update",
        whole("trust"),
        place=Place.LEADER,
        retry=Kind.REPEATABLE,
        audited_query=(COLLECTION_PARAMETER, "kind"),
        doc=Doc(
            "Remove the image policies of a collection.",
            query=_COLLECTION | {"kind": "`signature` or `severity`; by default both."},
            status=204,
        ),
    ),
    Route(
        "GET",
        SIGNATURES_PATH,
        call_late(engine.images.trust.signatures.list_all),
        "repo.pull",
        _REPOSITORY,
        doc=Doc(
            "Return an image's digest and signatures, for the client to verify.",
            query={"image": "The image, in the cluster's store or in a registry."},
            headers=_AUTH,
            response=SignedImage,
        ),
    ),
    Route(
        "POST",
        SIGNATURES_PATH,
        call_late(engine.images.trust.signatures.push),
        "image.sign",
        DAEMON,
        body=Body(body_decoder(NewSignatures), _BODY_BYTES_MAX),
        audited_query=("image",),
        doc=Doc(
            "Push signatures to an outside registry.",
            query={"image": "The image, with its digest."},
            headers=_AUTH,
            request=NewSignatures,
            status=204,
        ),
    ),
)
