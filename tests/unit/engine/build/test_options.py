"""The options of builds in each client's form, and the choice of the node."""

import base64
import json

import pytest

from engine.build.buildkit.frontend import (
    definition_of,
    exporter_of,
    file_outputs_of,
    options_of_frontend,
)
from engine.build.events import OUTPUT_BYTES_MAX, Events
from engine.build.link import Head
from engine.build.options import options_of_query, registry_config_of
from engine.build.placement import NO_BUILDER, labelled_builder
from proto.errors import SwarmError
from proto.objects import Node, NodeSpec, NodeState, NodeStatus
from proto.v1 import buildkit_pb2 as pb
from worker.build.api import StepFinished, StepOutput


def of_query(**query):
    """Read a query with one value for each name."""
    return options_of_query(Head(operation="classic", query={k: [v] for k, v in query.items()}))


def test_a_query_is_read_as_dockerd_reads_it():
    """A build argument that is null is not set."""
    options = of_query(
        buildargs='{"A":"1","B":null}',
        labels="null",
        nocache="False",
        pull="1",
        networkmode="bridge",
        extrahosts="db=[::1]",
        ulimits='[{"Name":"nofile","Soft":1,"Hard":2}]',
        memory="0",
    )
    request = options.request
    assert (request.build_args, request.labels) == ({"A": "1"}, {})
    assert (request.no_cache, request.pull, request.network) == (False, True, "default")
    assert (request.extra_hosts, request.ulimits) == (("db:::1",), (("nofile", 1, 2),))
    assert options.warnings == ()


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ({"buildargs": "[1]"}, "invalid buildargs"),
        ({"shmsize": "-1"}, "shmsize must be a number"),
        ({"t": "Upper"}, "lowercase"),
        ({"squash": "1"}, "squash is not supported"),
        ({"version": "3"}, "invalid builder version"),
        ({"extrahosts": "db"}, "NAME:ADDRESS"),
    ],
)
def test_an_invalid_query_is_rejected(query, reason):
    """The message names the parameter."""
    with pytest.raises(SwarmError, match=reason):
        of_query(**query)


def test_credentials_are_found_by_domain_and_never_quoted():
    """Docker Hub has several addresses."""
    config = {"https://index.docker.io/v1/": {"Username": "u", "Password": "p"}, "other": {}}
    found = registry_config_of(base64.urlsafe_b64encode(json.dumps(config).encode()).decode())
    assert [(key, auth.password) for key, auth in found.items()] == [("docker.io", "p")]
    assert registry_config_of("") == {}
    with pytest.raises(SwarmError, match=r"must be base64url of a JSON object$"):
        registry_config_of(base64.b64encode(b'["secret"]').decode())


def test_the_options_of_the_frontend():
    """The result of another target comes back as the image that it names."""
    given = {
        "no-cache": "a,b",
        "add-hosts": "h=0.0.0.1",
        "cache-imports": '[{"Type":"registry","Attrs":{"ref":"r/c"}},{"Type":"gha"}]',
        "context:base": "input:base",
        "context:context": "local:_context",
    }
    exporter = pb.Entry(type="moby", attributes={"name": "a:1,b", "push": "true"})
    options = options_of_frontend("dockerfile.v0", given, {"base": definition_of("id")}, exporter)
    request = options.request
    assert (request.tags, request.push, request.cache_from) == (("a:1", "b"), False, ("r/c",))
    assert (request.no_cache, request.no_cache_stages) == (False, ("a", "b"))
    assert request.extra_hosts == ("h:host-gateway",)
    assert request.contexts == {"base": "docker-image://id", "context": "local"}
    assert options.directories == {"context": "_context"}
    assert "type=gha" in options.warnings[0]


@pytest.mark.parametrize(
    "solve",
    [
        pb.SolveRequest(exporter="oci"),
        pb.SolveRequest(exporters=[pb.Entry(type="moby"), pb.Entry(type="oci")]),
        pb.SolveRequest(cache=pb.CacheOptions(exports=[pb.Entry(type="registry")])),
    ],
    ids=["oci", "several", "cache"],
)
def test_other_outputs_are_rejected(solve):
    """None is ignored."""
    with pytest.raises(SwarmError, match="is not supported"):
        exporter_of(solve)


def node(node_id, label="true", state=NodeState.READY):
    """Return a node with a value for the builder label."""
    return Node(
        id=node_id,
        spec=NodeSpec(labels={"swarm.builder": label}),
        status=NodeStatus(state=state),
    )


def test_the_label_chooses_a_node_that_can_build():
    """The manager builds if it has the label, or if no such node is ready."""
    unfit = [node("a", state=NodeState.DOWN), node("c", "false")]
    nodes = [*unfit, node("e"), node("d")]
    assert labelled_builder(nodes, "c") == (node("d"), "")
    assert labelled_builder(nodes, "e") == (None, "")
    assert labelled_builder(unfit, "c") == (None, NO_BUILDER)


async def test_output_for_a_slow_client_is_bounded():
    """The end of the step still arrives."""
    events = Events()
    for _ in range(100):
        events.add(StepOutput(step=1, data=bytes(OUTPUT_BYTES_MAX // 4)))
    events.add(StepFinished(step=1))
    *kept, dropped, last = (event for _, event in await events.take())
    assert (len(kept), b"dropped" in dropped.data, last) == (4, True, StepFinished(step=1))


def test_the_outputs_of_one_image_are_joined():
    """Names that were not to be pushed never are."""

    def image(name, push="false"):
        return pb.Entry(type="image", attributes={"name": name, "push": push})

    solve = pb.SolveRequest(exporters=[pb.Entry(type="tar"), image("a"), image("a,b", "true")])
    request = options_of_frontend("dockerfile.v0", {}, {}, exporter_of(solve)).request
    assert (request.tags, request.push, file_outputs_of(solve)) == (("a", "b"), True, {0: "tar"})
    with pytest.raises(SwarmError, match="only some names"):
        exporter_of(pb.SolveRequest(exporters=[image("a"), image("b", "true")]))
