"""The routes for the storage of blobs and the pull-through cache.

Their handlers are in `engine.imagestore.storage`, which is imported at the first request.
"""

from __future__ import annotations

from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

from engine.consistency.attempts import Kind
from engine.convert.storage import WireCache, WireStorage
from engine.gate.route import Audience, Body, Consistency, Doc, Place, Route
from engine.gate.targets import whole
from engine.http.requests import body_decoder
from proto.images.bucket import BucketChange
from proto.images.imagecache import CacheChange
from proto.images.storenames import CACHE_PATH, STORAGE_PATH, STORE_PATH
from proto.late import LateName, call_late

if TYPE_CHECKING:
    import engine.imagestore.storage.bucket
    import engine.imagestore.storage.cache
else:
    engine = LateName("engine")

_SETTINGS_BYTES_MAX = 512 * 1024
_BINARY = "application/octet-stream"
_DONE = HTTPStatus.NO_CONTENT.value
_CONFIGURE = ("registry.configure", whole("registry"))
_TRANSFER = ("image.transfer", whole("image"))

_read = partial(Route, "GET", consistency=Consistency.FRESH)
_write = partial(Route, place=Place.LEADER, retry=Kind.REPEATABLE)
_from_node = partial(Route, "POST", audience=Audience.NODES, is_audited=False)

ROUTES: tuple[Route, ...] = (
    _read(
        STORAGE_PATH,
        call_late(engine.imagestore.storage.bucket.inspect),
        *_CONFIGURE,
        doc=Doc("Return where blobs are stored, and the progress of a move.", response=WireStorage),
    ),
    _write(
        "POST",
        f"{STORAGE_PATH}/s3",
        call_late(engine.imagestore.storage.bucket.use_bucket),
        *_CONFIGURE,
        body=Body(body_decoder(BucketChange), _SETTINGS_BYTES_MAX),
        audit_details=lambda _request, asked: {"bucket": asked.bucket or ""},
        doc=Doc(
            "Move the blobs to an S3 bucket, or change its settings.",
            request=BucketChange,
            status=_DONE,
        ),
    ),
    _write(
        "POST",
        f"{STORAGE_PATH}/local",
        call_late(engine.imagestore.storage.bucket.use_disks),
        *_CONFIGURE,
        audited_query=("force",),
        doc=Doc(
            "Move the blobs back to the managers' disks.",
            query={"force": "1 forgets the bucket at once; what only it has is lost."},
            status=_DONE,
        ),
    ),
    _read(
        CACHE_PATH,
        call_late(engine.imagestore.storage.cache.inspect),
        *_CONFIGURE,
        doc=Doc(
            "Return the settings and the images of the pull-through cache.", response=WireCache
        ),
    ),
    _write(
        "POST",
        CACHE_PATH,
        call_late(engine.imagestore.storage.cache.enable),
        *_CONFIGURE,
        body=Body(body_decoder(CacheChange), _SETTINGS_BYTES_MAX),
        audit_details=lambda _request, asked: {"registries": ",".join(asked.registries)},
        doc=Doc("Enable the pull-through cache, or change it.", request=CacheChange, status=_DONE),
    ),
    _write(
        "DELETE",
        CACHE_PATH,
        call_late(engine.imagestore.storage.cache.disable),
        *_CONFIGURE,
        audited_query=("registries",),
        doc=Doc(
            "Disable the pull-through cache, which removes its images.",
            query={"registries": "Only for these hosts, separated by commas."},
            status=_DONE,
        ),
    ),
    _write(
        "DELETE",
        f"{CACHE_PATH}/images/{{name:.+}}",
        call_late(engine.imagestore.storage.cache.remove),
        *_CONFIGURE,
        audit_details=lambda request, _asked: {"image": request.match_info["name"]},
        doc=Doc("Remove an image or a repository from the pull-through cache.", status=_DONE),
    ),
    _from_node(
        f"{STORE_PATH}/bucket",
        call_late(engine.imagestore.storage.bucket.report),
        *_TRANSFER,
        doc=Doc(
            "Have the leader record an upload to the bucket, or a lost object.",
            request=_BINARY,
            response=int,
        ),
    ),
    _from_node(
        f"{STORE_PATH}/cache",
        call_late(engine.imagestore.storage.cache.pull),
        *_TRANSFER,
        doc=Doc(
            "Have the leader put an image of a registry into the pull-through cache.",
            request=_BINARY,
            response=_BINARY,
        ),
    ),
)
