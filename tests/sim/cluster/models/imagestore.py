"""The threads and sockets of the cluster's image store, and a client of its registry."""

import asyncio
import contextlib
import json
import socket
from functools import partial
from http import HTTPStatus
from types import SimpleNamespace
from unittest import mock

from cli.connection.tlsstream import TlsStream
from tests.sim.cluster.loop import NO_CHECK_TIME
from tests.support.mockregistry import digest
from worker.images import work
from worker.images.blobs import transfer
from worker.images.store import ImageStore

from .registry import get_registry
from .s3 import get_s3
from .threads import BlockingSocket, run_blocking, share_stream, wait_for
from .user import User
from .web import send_request


def _connect(connection):
    peer = connection._peer
    stream = BlockingSocket(connection._connected, transfer.SILENCE_SECONDS_MAX)
    if peer.tls:
        peer.tls.verify_flags |= NO_CHECK_TIME
        stream = TlsStream(stream, peer.tls, peer.server_name)
    connection.sock = share_stream(stream)


def _install_threads(cluster):
    loop, run_at_once = cluster.loop, cluster.loop.run_in_executor
    # All other jobs wait only for the disk.
    blocking = transfer.request.__qualname__, ImageStore._consume.__qualname__

    def run_in_executor(executor, function, *arguments):
        name = getattr(arguments[0], "__qualname__", "") if function is work._translated else ""
        if name.partition(".<")[0] in blocking:
            return asyncio.ensure_future(run_blocking(partial(function, *arguments)))
        return run_at_once(executor, function, *arguments)

    sockets = SimpleNamespace(**vars(socket) | {"socket": loop.network.create_socket})
    for owner, name, model in (
        (loop, "run_in_executor", run_in_executor),
        (transfer, "socket", sockets),
        (transfer._Connection, "connect", _connect),
        (work.StreamReader, "_fetch", lambda reader: wait_for(reader._gather)),
    ):
        cluster.installed.enter_context(mock.patch.object(owner, name, model))


def install_store(cluster):
    """Let nodes exchange blobs; for `Feature.install`."""
    get_registry(cluster)
    if not hasattr(cluster, "has_image_store"):
        cluster.has_image_store = True
        _install_threads(cluster)
    return contextlib.nullcontext()


def list_images(cluster, manager, pattern=""):
    """Leave out the rest of an upload that may have failed while the leader's clock was ahead."""
    rows = cluster.list(manager, f"image ls --cluster --no-trunc {pattern}")
    if all(fault.kind != "advance-clock" for fault in cluster.faults):
        return rows
    return [row for row in rows if (row["Tag"], row["Users"]) != ("<none>", "")]


class RegistryError(Exception):
    """A request has failed, or has returned the wrong data."""


class StoreUser(User):
    """Also pushes and pulls, through a manager's socket.

    Attributes:
        registry: the outside one, which has the images to push.
    """

    def __init__(self, cluster, *outages):
        self.registry = get_registry(cluster)
        super().__init__(cluster, get_s3(cluster).outage, self.registry.outage, *outages)

    def _send(self, host, method, path, body=None, kind="application/octet-stream"):
        url, headers = f"http://{host}{path}", {"Content-Type": kind}
        response = send_request(self._cluster, method, url, body, headers)
        if not HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
            raise RegistryError(f"{method} {path}: {response.status} {response.body.decode()}")
        return response

    def _push_manifest(self, host, repository, tag, image):
        kind, data = self.registry.manifests[image["digest"]]
        document, base = json.loads(data), f"/v2/{repository}"
        for child in document.get("manifests", ()):
            self._push_manifest(host, repository, child["digest"], child)
        for blob in filter(None, (document.get("config"), *document.get("layers", ()))):
            try:
                self._send(host, "HEAD", f"{base}/blobs/{blob['digest']}")
            except RegistryError:
                path = f"{base}/blobs/uploads/?digest={blob['digest']}"
                self._send(host, "POST", path, self.registry.blobs[blob["digest"]])
        self._send(host, "PUT", f"{base}/manifests/{tag}", data, kind)

    def push(self, host, name, image, *, is_valid=True):
        """Push the image or index of a descriptor; return the error, if any."""
        began, error = self._cluster.loop.time(), ""
        try:
            self._push_manifest(host, *name.split(":"), image)
        except RegistryError as refusal:
            error = str(refusal)
        self.judge(host, f"push {name}", began, error, is_valid)
        return error

    def combine(self, host, name):
        """Replace the image of a name by an index of it, as a build for several platforms does."""
        began, body = self._cluster.loop.time(), json.dumps({"Images": [name]})
        url = f"http://{host}/imagestore/v1/indexes?name={name}"
        status, text, _ = send_request(
            self._cluster, "POST", url, body, {"Content-Type": "application/json"}
        )
        error = "" if status == HTTPStatus.OK else f"{status} {text.decode()}"
        self.judge(host, f"combine {name}", began, error, is_valid=True)

    def pull(self, host, repository, reference):
        """Verify all blobs of an image, and return its command; raises `RegistryError`."""
        base = f"/v2/{repository}"
        document = json.loads(self._send(host, "GET", f"{base}/manifests/{reference}").body)
        if "manifests" in document:
            return self.pull(host, repository, document["manifests"][0]["digest"])
        for blob in (*document["layers"], document["config"]):
            data = self._send(host, "GET", f"{base}/blobs/{blob['digest']}").body
            if digest(data) != blob["digest"]:
                raise RegistryError(f"the blob {blob['digest']} is damaged")
        return " ".join(json.loads(data)["config"]["Cmd"])
