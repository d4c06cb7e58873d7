"""Answers with lists: short ones at once, long ones in parts."""

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from engine.convert.service import service_to_json
from engine.listing.lists import KEPT_MAX, PART_ROWS, WrittenServices, list_response
from proto.objects import ContainerSpec, ReplicatedMode, Service, ServiceSpec, TaskSpec


def service(name, replicas=1):
    """Return a service."""
    task = TaskSpec(container=ContainerSpec(image="web:1"))
    spec = ServiceSpec(name=name, task=task, mode=ReplicatedMode(replicas=replicas))
    return Service(id=name, spec=spec, spec_version=1)


@pytest.mark.parametrize("count", [0, 1, PART_ROWS, PART_ROWS + 1, 2 * PART_ROWS, 1000])
async def test_a_list_is_whole_however_long_it_is(count):
    """Each object comes once, in order."""

    async def answer(request):
        return await list_response(request, range(count), lambda part: [{"N": n} for n in part])

    app = web.Application()
    app.router.add_get("/", answer)
    async with TestClient(TestServer(app)) as client:
        answered = await client.get("/")
        assert answered.content_type == "application/json"
        assert [one["N"] for one in await answered.json()] == list(range(count))
        assert (await client.head("/")).status == 200


def test_the_json_of_a_service_is_always_that_of_its_newest_version():
    """It is kept only for the very same object."""
    written = WrittenServices()
    for one in (service("a"), service("b"), service("a", replicas=2), service("a", replicas=2)):
        assert msgspec.json.decode(written.json_of(one)) == msgspec.json.decode(
            msgspec.json.encode(service_to_json(one))
        )


def test_only_so_many_are_kept():
    """Memory does not grow with the swarm."""
    written = WrittenServices()
    for number in range(KEPT_MAX + 1):
        written.json_of(service(f"s{number}"))
    assert len(written._kept) <= KEPT_MAX
