"""Secrets and configs as files of a container."""

from __future__ import annotations

import pytest

from proto.errors import InvalidError
from proto.ids import ConfigID, NodeID, SecretID, ServiceID, TaskID
from proto.objects import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    SecretReference,
    ServiceSpec,
    Task,
    TaskSpec,
)
from proto.sessions.assignments import Assignment, FileContent
from worker.task.container import NodeFacts, Templates
from worker.task.files import files_of

SECRET = "hunter2"


def files(text: str = "", *, is_doubled: bool = False, **target: object):
    """Return the files of a task with a secret `key` and a config of this text, or two."""
    another = ConfigReference(ConfigID("d"), "app2", FileTarget(name="/etc/app2"))
    container = ContainerSpec(
        secrets=(SecretReference(SecretID("s"), "key", FileTarget(name="key")),),
        configs=(
            ConfigReference(ConfigID("c"), "app", FileTarget(name="/etc/app", **target)),
            *((another,) if is_doubled else ()),
        ),
    )
    spec = ServiceSpec(name="web", task=TaskSpec(container=container))
    task = Task(id=TaskID("t"), service_id=ServiceID("x"), slot=3, node_id=NodeID("n"))
    assignment = Assignment(task, spec)
    contents = {
        "s.1": FileContent("s.1", SECRET.encode()),
        "c.1": FileContent("c.1", text.encode(), is_template=True),
        "d.1": FileContent("d.1", text.encode(), is_template=True),
    }
    templates = Templates(assignment, NodeFacts(id=NodeID("n"), hostname="h"))
    return {one.target: one for one in files_of(assignment, contents, templates, ["MODE=fast=1"])}


def test_places_and_templates():
    """A secret is in /run/secrets; a template finds the task, its variables and its files."""
    found = files('{{.Service.Name}}.{{.Task.Slot}} {{env "MODE"}}{{env "NO"}} {{secret "key"}}')
    assert found["/run/secrets/key"].data == SECRET.encode()
    assert found["/etc/app"].data == f"web.3 fast=1 {SECRET}".encode()


@pytest.mark.parametrize(
    ("text", "target", "sentence"),
    [
        ('{{secret "other"}}', {}, "secret target other not found"),
        ("{{.Nothing}}", {}, "failed to expand config app"),
        ("x", {"uid": "root"}, "the uid of app in the container is 'root'"),
    ],
)
def test_what_cannot_be_made_is_said_without_the_content(text, target, sentence):
    """The sentence names the file and what is wrong."""
    with pytest.raises(InvalidError, match=sentence) as caught:
        files(text + ' {{secret "key"}}', **target)
    assert SECRET not in str(caught.value)


def test_the_files_of_a_task_share_one_budget():
    """Nothing else happens on the node while templates are expanded, however many there are."""
    slow = '{{$a := split "' + "," * 400 + '" ","}}{{range $a}}{{range $a}}{{end}}x{{end}}'
    assert files(slow)["/etc/app"].data == b"x" * 401
    with pytest.raises(InvalidError, match=r"expand config app2: .* takes more than"):
        files(slow, is_doubled=True)
