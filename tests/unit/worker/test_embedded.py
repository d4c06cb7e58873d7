"""Secrets that are archives or variables: their validation, placement, updates and values."""

import pytest

from manager.control.specs.container import check_container
from proto.containers.archives import ARCHIVES_LABEL, Archive, format_archives
from proto.containers.variables import VARIABLES_LABEL, SecretVariables, format_variables
from proto.errors import InvalidError
from proto.objects import (
    ContainerSpec,
    FileTarget,
    Mount,
    SecretReference,
    ServiceSpec,
    Task,
    TaskSpec,
    with_contents,
)
from proto.sessions.assignments import Assignment, FileContent
from scheduler import Difference, difference_of
from tests.unit.orchestrator import test_former
from worker.backups.messages import name_staging_volume
from worker.runtime.spec.secretvalues import SecretValues
from worker.task.container import NodeFacts, Templates
from worker.task.files import files_of

KEY = "${secret:KEY}"
VARIABLES = {VARIABLES_LABEL: format_variables(SecretVariables({KEY: "s"}, ("A",)))}


def label_archives(*archives):
    """Return the labels for some archives."""
    return {ARCHIVES_LABEL: format_archives(archives)}


both_kinds = pytest.mark.parametrize("labels", [VARIABLES, label_archives(Archive("/a", ("s",)))])


def build_spec(labels, volume="data", image="web"):
    """Return a service that swaps its secrets `s` and `file`, and has a volume at /data."""
    secrets = tuple(SecretReference(n, n, FileTarget(n), version=1) for n in ("s", "file"))
    mounts = (Mount("volume", volume, "/data"),)
    task = TaskSpec(container=ContainerSpec(image, labels=labels, secrets=secrets, mounts=mounts))
    return ServiceSpec(name="web", labels={"swarm.file.update": "swap"}, task=task)


def list_files(spec, value=b"sesame"):
    """Return what the runtime gets; `file` is a template with the variables A and B."""
    assignment = Assignment(Task(id="t", service_id="web"), spec)
    template = FileContent("file.1", b'{{env "A"}} {{env "B"}}', is_template=True)
    contents = {"s.1": FileContent("s.1", value), "file.1": template}
    templates = Templates(assignment, NodeFacts(id="n"))
    return files_of(assignment, contents, templates, [f"A={KEY}", f"B={KEY}"])


@pytest.mark.parametrize(
    ("labels", "message"),
    [
        ({ARCHIVES_LABEL: "{"}, "invalid container label"),
        ({VARIABLES_LABEL: '{"files": {"": "s"}}'}, "invalid container label"),
        (label_archives(Archive("/a", ("other",))), "needs a secret"),
        (label_archives(Archive("/a", (), is_seed=True)), "needs a volume"),
        (label_archives(Archive("/data/", ())), "duplicate mount point"),
        (label_archives(Archive("/a", ()), Archive("//a", ())), "duplicate mount point"),
        (label_archives(Archive("/a/../proc/1", ())), "invalid mount target"),
        (label_archives(Archive("a", ())), "invalid mount target"),
    ],
)
def test_managers_reject_invalid_labels(labels, message):
    """The user hears of it before any task is replaced."""
    with pytest.raises(InvalidError, match=message):
        check_container(build_spec(labels))


@both_kinds
def test_a_new_content_replaces_the_task(labels):
    """Other secrets of the service are still swapped."""
    spec = build_spec(labels)
    assert difference_of(spec, with_contents(spec, {"s": 2})) is Difference.TEMPLATE
    assert difference_of(spec, with_contents(spec, {"file": 2})) is Difference.CONTENTS
    assert "/run/secrets/s" not in [file.target for file in list_files(spec)]


@both_kinds
async def test_a_paused_update_swaps_no_embedded_secret(labels, monkeypatch):
    """The task would claim a content that it does not have."""

    def build_version(image, number, **_):
        return with_contents(build_spec(labels, image=image), {"s": number, "file": number})

    monkeypatch.setattr(test_former, "spec", build_version)
    store = await test_former.make(test_former.task("a", 1))
    assert await test_former.renew(store)
    assert test_former.container_of(store, "a") == ("old", 1)


def test_a_dump_is_replayed_into_a_volume_without_the_seed():
    """The helper task has the labels of its service."""
    labels = label_archives(Archive("/data", ("s",), is_seed=True))
    assert list_files(build_spec(labels))[-1].extract is not None
    assert list_files(build_spec(labels, name_staging_volume("job")))[-1].extract is None


def test_only_listed_variables_are_filled_in():
    """A templated file sees the value, and no `repr` does."""
    files = list_files(build_spec(VARIABLES))
    assert files[0].data.decode() == f"sesame {KEY}"
    assert "sesame" not in repr(files)


@pytest.mark.parametrize("value", [b"a\0", b"\xff"])
def test_a_binary_value_is_rejected(value):
    """The runtime would cut it off."""
    with pytest.raises(InvalidError, match="not UTF-8 text"):
        list_files(build_spec(VARIABLES), value)


def test_values_are_inserted_once_and_within_a_limit():
    """A short spec could otherwise fill the node's memory."""
    assert SecretValues({KEY: rf"\1{KEY}"}).fill_texts([KEY]) == (rf"\1{KEY}",)
    with pytest.raises(InvalidError, match="add more than"):
        SecretValues({KEY: "x" * 100_000}).fill_texts([KEY] * 30)


@pytest.mark.parametrize("listed", ["open.?? sesame", "open??? sesame"], ids=["4.0.2", "4.0.7"])
def test_listing_hides_a_value_as_each_procps_prints_it(listed):
    """A shorter value within it does not leave the rest visible."""
    values = SecretValues({"${secret:B}": "open", KEY: "open\té\nsesame\n", "${secret:C}": "\n"})
    assert values.redact_listing(f"sh -c {listed} open") == f"sh -c {KEY} ${{secret:B}}"


def test_output_hides_overlapping_and_cut_values():
    """A placeholder is not searched again."""
    values = SecretValues({KEY: "secret word", "${secret:B}": "secret"})
    output = values.redact_output(b"secret word, secret, secret w", is_cut=True)
    assert output.decode() == f"{KEY}, ${{secret:B}}, {KEY}"
