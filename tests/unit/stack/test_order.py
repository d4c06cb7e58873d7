"""The client chooses start-first only where nobody has named an order, and takes it back."""

import copy

import pytest

from manager.store.services.overlap import starts_first
from proto.objects import ContainerSpec, Mount, ServiceSpec, TaskSpec, UpdateConfig
from proto.services.defaultorder import ROLLBACK_ORDER_LABEL, UPDATE_ORDER_LABEL
from stack.conversion.order import choose_orders
from stack.conversion.requests import Conversion

ROUTE = {"swarm.route": "shop.test:80"}
RESERVING = {"Labels": ROUTE, "TaskTemplate": {"Resources": {"Reservations": {"NanoCPUs": 1}}}}


def convert(deploy, **keys):
    """Return the spec of a routed service in a stack file."""
    service = {"image": "web:1", "deploy": {"labels": ROUTE} | deploy, **keys}
    return Conversion("shop", {"services": {"web": service}})._service("web", service, {})


@pytest.mark.parametrize(
    ("update", "orders"),
    [
        ({}, ["start-first", "start-first"]),
        ({"order": "start-first"}, ["start-first", "start-first"]),
        ({"order": "stop-first"}, ["stop-first", None]),
    ],
)
def test_file_gets_the_orders_that_it_does_not_name(update, orders):
    """A rollback does not overlap versions that an update must keep apart."""
    spec = convert({"update_config": {"delay": "1s"} | update, "rollback_config": {"delay": "1s"}})
    assert [spec[key].get("Order") for key in ("UpdateConfig", "RollbackConfig")] == orders
    assert (UPDATE_ORDER_LABEL in spec["Labels"]) == (not update)


def test_service_without_a_route_is_sent_as_by_docker():
    """It gets neither an order nor a label."""
    spec = convert({"labels": {}, "update_config": {"delay": "1s"}})
    assert "Order" not in spec["UpdateConfig"]
    assert not {UPDATE_ORDER_LABEL, ROLLBACK_ORDER_LABEL} & spec["Labels"].keys()


@pytest.mark.parametrize(
    "stored", [RESERVING, {"Labels": ROUTE, "UpdateConfig": {"Order": "stop-first"}}]
)
def test_stored_spec_keeps_its_meaning(stored):
    """A flag that concerns something else changes no order."""
    spec = copy.deepcopy(stored)
    choose_orders(spec, (), stored)
    assert spec == stored


def test_order_that_dockers_client_has_named_since_stays():
    """That client leaves the label in place."""
    stored = {
        "Labels": ROUTE | {UPDATE_ORDER_LABEL: "start-first"},
        "UpdateConfig": {"Order": "stop-first"},
    }
    spec = copy.deepcopy(stored)
    choose_orders(spec, (), stored)
    assert spec == {"Labels": ROUTE, "UpdateConfig": {"Order": "stop-first"}}


@pytest.mark.parametrize("is_default", [False, True])
def test_managers_ignore_the_default_for_a_writable_mount(is_default):
    """Another client, or the leader for an image's volume, may add the mount."""
    task = TaskSpec(container=ContainerSpec(mounts=(Mount(type="volume", target="/data"),)))
    labels = ROUTE | ({UPDATE_ORDER_LABEL: "start-first"} if is_default else {})
    spec = ServiceSpec(labels=labels, task=task, update=UpdateConfig(order="start-first"))
    assert starts_first(spec) != is_default
