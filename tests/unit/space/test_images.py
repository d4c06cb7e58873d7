"""Which images a node may remove by itself: never one that a user has made their own."""

import msgspec
import pytest

from node.space.images import NEWEST_KEPT, find_unused, remove_unused
from proto.images.references import parse_reference
from worker.images import holdings
from worker.images import state as states
from worker.images.state import BUILD, STORE, TASK, ImageRecord, StoreState

USER = ""


def add(state, image_id, origin, *names):
    """Add an image, as a pull, a build, a load or a tag does."""
    record, parsed = ImageRecord(diff_ids=(), config_bytes=0), map(parse_reference, names)
    return states.with_image(state, image_id, record, parsed, origin=origin)


def state_of(*steps):
    """Return the state after some calls of `add`."""
    state = StoreState()
    for step in steps:
        state = add(state, *step)
    state.check()
    return state


def unused(state, in_use=(), *, is_under_pressure=True):
    """Return the IDs of the candidates."""
    found = find_unused(state, in_use, is_under_pressure=is_under_pressure)
    return sorted(image.candidate.image_id for image in found)


@pytest.mark.parametrize(
    ("steps", "removable"),
    [
        ([("a", TASK, "app:1")], ["a"]),
        ([("a", USER, "app:1")], []),
        ([("a", USER, "app:1"), ("a", TASK, "app:1")], []),
        ([("a", TASK, "app:1"), ("a", USER, "app:1"), ("a", TASK, "app:2")], []),
        ([("a", TASK, "app:1"), ("a", USER)], []),
        ([("a", USER), ("a", STORE, f"app@sha256:{'0' * 64}")], []),
        ([("a", TASK, "app:1"), ("b", TASK, "app:1")], ["a", "b"]),
        # The tag is the user's, although a task's check has moved it.
        ([("a", USER, "app:1"), ("b", TASK, "app:1")], []),
        ([("a", USER, "app:1"), ("b", TASK, "app:1"), ("c", TASK, "app:1")], ["b"]),
        ([("a", BUILD, "app:1")], []),
        ([("a", BUILD)], []),
        ([("a", BUILD, "app:1"), ("b", BUILD, "app:1")], ["a"]),
        ([("a", BUILD, "app:1", "app:old"), ("b", BUILD, "app:1")], []),
        ([("a", BUILD, "app:1"), ("a", USER, "b:1"), ("b", BUILD, "app:1", "b:1")], []),
        ([("a", TASK, "app:1"), ("a", BUILD, "mine:1")], []),
    ],
)
def test_only_the_nodes_own_images_are_candidates(steps, removable):
    """The order of a user's and Swarm's steps does not matter."""
    assert unused(state_of(*steps)) == removable


def test_images_of_an_earlier_version_stay():
    """So do those whose metadata an earlier version has rewritten."""
    stored = msgspec.json.decode(states.encode(state_of(("a", TASK, "app:1"))))
    assert unused(states.decode(msgspec.json.encode(stored))) == ["a"]
    del stored["images"]["a"]["provenance"]
    assert unused(states.decode(msgspec.json.encode(stored))) == []


def test_the_newest_of_each_repository_stay_while_there_is_room():
    """An image that a container uses stays in any case."""
    count = NEWEST_KEPT + 3
    state = state_of(("x", TASK, "db:1"), *((str(i), TASK, f"app:{i}") for i in range(count)))
    assert unused(state, {"1"}, is_under_pressure=False) == ["0", "2"]
    assert len(unused(state, {"1"})) == count


def test_a_published_tag_is_for_the_managers_to_judge():
    """Such a build no longer counts as one that a node outside a cluster may remove."""
    tag = "docker.io/library/app:1"
    state = states.with_published(state_of(("a", BUILD, "app:1")), [tag], "a")
    (image,) = find_unused(state, (), is_under_pressure=True)
    assert (image.origin, image.candidate.published) == (STORE, (tag,))


def test_what_has_changed_since_the_managers_answered_stays():
    """Each collection's image goes by itself."""
    state = state_of(*((name, TASK, f"app:{name}") for name in "abcd"))
    state = holdings.with_part(state, "/team", lambda held: add(held, "d", USER, "mine:1"))
    found = find_unused(state, (), is_under_pressure=True)
    state = add(add(state, "a", USER, "app:a"), "b", TASK, "app:new")
    after, removed = remove_unused(state, found, {"c"})
    assert [image.candidate.image_id for image in removed] == ["d"]
    assert (sorted(after.images), list(after.collections["/team"].images)) == (
        ["a", "b", "c"],
        ["d"],
    )
