"""Which tasks and containers may mount a volume."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from proto.errors import ConflictError, NotFoundError
from proto.ids import ContainerID
from proto.objects import Ownership
from proto.parsing.names import NAMESPACE_LABEL
from worker.options.mounts import VolumeRequest
from worker.standalone.record import RecordStore
from worker.volume.store import VolumeStore

ADMIN = Ownership()
SHOP = Ownership(collection="/shop", volumes=("/shop", "/common"), has_host_access=False)
BANK = Ownership(collection="/bank", volumes=(), has_host_access=False)
TAKEN = "^the volume name data is taken on this node: choose another name$"


def mount(store, ownership, **request):
    """Ask for the volume `data`."""
    wanted = VolumeRequest(name="data", **request)
    return store.resolve(wanted, ContainerID("c"), 1.0, ownership=ownership)


@pytest.mark.parametrize(
    ("collection", "ownership", "is_allowed"),
    [
        ("/bank", BANK, True),
        ("/common/media", SHOP, True),
        ("/bank", ADMIN, True),
        ("/bank", SHOP, False),
        ("/shopping", SHOP, False),
        ("/", SHOP, False),
    ],
)
def test_an_existing_volume_is_for_those_who_may_use_it(
    tmp_path, collection, ownership, is_allowed
):
    """The error is the same whatever options the request has."""
    store = VolumeStore(tmp_path)
    volume = store.create("data", now=1.0, collection=collection)
    if is_allowed:
        assert mount(store, ownership).path == volume.path
    for request in () if is_allowed else ({}, {"driver": "other"}, {"options": {"o": "bind"}}):
        with pytest.raises(ConflictError, match=TAKEN):
            mount(store, ownership, **request)
    assert store.inspect("data") == volume


def test_a_host_directory_needs_host_access_even_in_the_own_collection(tmp_path):
    """The mount itself has no options."""
    store, options = VolumeStore(tmp_path), {"type": "none", "o": "bind", "device": str(tmp_path)}
    store.create("data", now=1.0, options=options, collection="/shop")
    with pytest.raises(ConflictError, match=TAKEN):
        mount(store, SHOP)
    assert mount(store, Ownership(collection="/shop")).path == str(tmp_path)


def test_a_stack_keeps_its_volume_when_it_moves_down_but_takes_no_planted_one(tmp_path):
    """Whoever has rights on a collection has them on those below it."""
    store, declared = VolumeStore(tmp_path), {NAMESPACE_LABEL: "app"}
    mount(store, ADMIN, labels=declared)
    mount(store, Ownership(collection="/shop"), labels=declared)
    store.move(store.inspect("data"), "/bank")
    with pytest.raises(ConflictError, match=TAKEN):
        mount(store, ADMIN, labels=declared)


def test_a_moved_service_keeps_the_use_of_its_volume(tmp_path):
    """Only of the one in the collection that it came from; the volume stays there."""
    store, declared = VolumeStore(tmp_path), {NAMESPACE_LABEL: "app"}
    mount(store, BANK, labels=declared)
    moved = Ownership(collection="/shop", volumes=(), kept_volumes=(("data", "/bank"),))
    mount(store, moved, labels=declared)
    assert store.inspect("data").collection == "/bank"
    store.move(store.inspect("data"), "/other")
    with pytest.raises(ConflictError, match=TAKEN):
        mount(store, moved, labels=declared)


def test_what_an_earlier_version_has_stored_belongs_to_the_root(tmp_path):
    """Whatever its label says; so does content without a record."""
    store, directory = VolumeStore(tmp_path), tmp_path / "volumes" / "data"
    (directory / "_data").mkdir(parents=True)
    (directory / "_data" / "file").touch()
    with pytest.raises(ConflictError, match=TAKEN):
        mount(store, SHOP)
    record = '{"name": "data", "labels": {"com.docker.ucp.access.label": "/shop"}}'
    (directory / "volume.json").write_text(record)
    assert store.inspect("data").collection == "/"


def test_a_removed_volume_is_not_moved(tmp_path):
    """Nor is its successor."""
    store = VolumeStore(tmp_path)
    volume = store.create("data", now=1.0)
    store.remove("data")
    store.create("data", now=2.0, collection="/bank")
    with pytest.raises(NotFoundError):
        store.move(volume, "/shop")


def test_only_one_of_two_collections_gets_a_new_name(tmp_path):
    """Tasks and standalone containers have a store each."""
    together = threading.Barrier(2)

    def attempt(ownership):
        together.wait(30)
        try:
            mount(VolumeStore(tmp_path), ownership)
        except ConflictError:
            return None
        return ownership.collection

    with ThreadPoolExecutor(2) as pool:
        winners = list(filter(None, pool.map(attempt, (SHOP, BANK))))
    assert winners == [VolumeStore(tmp_path).inspect("data").collection]


def test_a_container_of_an_earlier_version_belongs_to_the_root(tmp_path):
    """Whatever its label says."""
    spec = '{"labels": {"com.docker.ucp.access.label": "/shop"}}'
    record = f'{{"id": "c", "name": "old", "spec": {spec}, "image_id": "i", "created_at": 1}}'
    (tmp_path / "c.json").write_text(record)
    (loaded,) = RecordStore(tmp_path).load()
    assert loaded.ownership == ADMIN
