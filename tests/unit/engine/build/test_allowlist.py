"""Each option of a build is classified, and a relayed builder learns no names of its own."""

import ast
import inspect
import typing

import h2.connection
import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from engine.build import allowlist, classic, options
from engine.build.buildkit import control, frontend, server, solve
from engine.build.buildkit.asked import PENDING_BYTES_MAX, AskedNames
from engine.build.handover import RemoteBuilder
from engine.build.link import Head, Publish, Tasks, linked, socket_pair
from engine.http.requests import BACKEND
from proto.deployments.buildwire import Kind
from proto.ids import NodeID
from proto.objects import Node
from proto.v1 import buildkit_pb2 as pb
from worker.build import allowlist as steps
from worker.build import plan
from worker.build.api import BuildRequest
from worker.build.dockerfile.instructions import FLAGS


def names_read(modules, readers):
    """Return the literal first arguments of the calls of some functions."""
    calls = (
        node
        for module in modules
        for node in ast.walk(ast.parse(inspect.getsource(module)))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in readers
    )
    literals = (
        next((word.value for word in call.args if isinstance(word, ast.Constant)), None)
        for call in calls
    )
    return set(filter(None, literals))


def test_each_parameter_is_classified():
    """All that the code reads of a query or of the frontend's options."""
    read = names_read((options, classic, server), {"get", "head.parameter", "head.query.get"})
    assert len(read) > 20
    assert read - allowlist.QUERY - allowlist.HOST_QUERY == set()
    read = names_read((frontend, control, solve), {"given.get", "_with_prefix"})
    assert len(read) > 15
    assert read - allowlist.FRONTEND - allowlist.HOST_FRONTEND == set()
    assert {"", *frontend.FILE_EXPORTERS, *frontend._IMAGE_EXPORTERS} == allowlist.EXPORTERS


def test_each_field_is_classified():
    """Of a request, of the options of `swarm build`, and of each step and mount."""
    fields = {*allowlist.FIELDS, *allowlist.OWN_FIELDS, "network", "ulimits"}
    assert set(BuildRequest.__struct_fields__) == fields
    transport = {"remote", "keys", "shm_size", "exports", "keeps_image"}
    assert set(options.NativeOptions.__struct_fields__) - fields == transport
    kinds = (*typing.get_args(plan.Operation), *typing.get_args(plan.Mount))
    assert {kind: set(kind.__struct_fields__) for kind in kinds} == steps.ALLOWED


def test_each_dockerfile_flag_is_classified():
    """A flag becomes a field of a step or of its source, configures the image, or is refused."""
    in_steps = {"chown", "chmod", "link", "exclude", "parents", "mount", "network"}
    in_sources = {"checksum", "keep-git-dir", "unpack", "from", "platform"}
    refused = {"security", "device"}
    flags = {flag for name, flags in FLAGS.items() if name != "HEALTHCHECK" for flag in flags}
    assert flags == in_steps | in_sources | refused


def test_what_is_not_listed_needs_host_access():
    """Unless it is empty."""
    query = {"t": ["a"], "cgroupparent": ["", "/x"], "securityopt": [""], "new": ["1"]}
    assert allowlist.of_query(query) == ["cgroupparent", "new"]
    assert allowlist.of_query({"ask": ["1"], "accept": ["leave-data"]}) == []
    given = {"label:a": "b", "label": "c", "cgroup-parent": "/x", "target": "t"}
    assert allowlist.of_frontend(given, "oci", ["security.insecure"]) == [
        *("cgroup-parent", "label", "the output oci", "the entitlement security.insecure")
    ]
    request = BuildRequest(dockerfile=b"", network="host", ulimits=(("RTPRIO", 1, 1),))
    assert allowlist.of_request(request) == ["the network host", "the ulimit RTPRIO"]
    assert steps.host_options(plan.Run(args=("true",), network="host")) == ["RUN --network=host"]


def client_data(*calls):
    """Return what a client sends for calls with some messages each, in small padded frames."""
    connection = h2.connection.H2Connection()
    connection.initiate_connection()
    headers = [(":method", "POST"), (":path", "/"), (":scheme", "http"), (":authority", "a")]
    for number, messages in enumerate(calls):
        connection.send_headers(2 * number + 1, headers)
        body = b"".join(b"\0" + len(data).to_bytes(4) + data for data in messages)
        for start in range(0, len(body), 7):
            connection.send_data(2 * number + 1, body[start : start + 7], pad_length=start % 3)
        connection.end_stream(2 * number + 1)
    return connection.data_to_send()


def asking(names):
    """Return a request to build."""
    exporter = pb.Entry(type="moby", attributes={"name": names})
    return pb.SolveRequest(exporters=[exporter]).SerializeToString()


@pytest.mark.parametrize("size", [1, 50, 100_000])
def test_asked_names(size):
    """Only those of exporters count, and not the files that a client sends later in a call."""
    old = pb.SolveRequest(exporter_attributes={"name": "old:1"}).SerializeToString()
    data = client_data([asking("a:1,b:2")], [b"\xff\xff", asking("file:1")], [old])
    asked = AskedNames()
    for start in range(0, len(data), size):
        asked.feed(data[start : start + size])
    assert asked.names == {"a:1", "b:2", "old:1"}


def test_asked_names_are_bounded():
    """After a message that never ends, nothing more is noted."""
    asked, data = AskedNames(), client_data([asking("a:1")])
    asked.feed(data[:24])
    frame = (1 << 20).to_bytes(3) + b"\0\0" + (99).to_bytes(4) + b"\x7f" * (1 << 20)
    for _ in range(PENDING_BYTES_MAX >> 20):
        asked.feed(frame)
    asked.feed(data[24:])
    assert asked.names == set()


async def test_relayed_builder_publishes_only_asked_names():
    """A node that asks for another name gets an error, before the store is asked."""
    app, node = web.Application(), Node(id=NodeID("n1"))
    app[BACKEND] = object()
    request = make_mocked_request("POST", "/grpc", app=app)
    (own, other), (client, passed) = socket_pair(), socket_pair()
    with own, other, client, passed:
        async with linked(own) as manager, linked(other) as builder, Tasks() as tasks:
            client.sendall(client_data([asking("mine:1")]))
            relayed = RemoteBuilder(app[BACKEND], node, manager, None, request)
            tasks.spawn(relayed.run(Head(operation="grpc"), passed))
            kinds = [(await builder.receive()).kind for _ in range(2)]
            assert kinds == [Kind.CALL, Kind.DATA]
            call = Publish("sha256:" + "0" * 64, ("mine:1", "nginx:latest"))
            await builder.send(Kind.CALL, 1, msgspec.json.encode(call))
            reply = await builder.receive()
    assert (reply.kind, reply.json()) == (Kind.ERROR, "node n1 has built other tags than asked")
