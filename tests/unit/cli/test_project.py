"""The decisions behind Compose's verbs, and the help that leads to them."""

import itertools

import pytest

from cli import main
from cli.help_sections import DESTRUCTIVE, SECTIONS
from cli.plans.projects import IN_USE, StackVolume, choose_volumes, order_services
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.states import ServiceFacts, decide_state
from stack.compose.projectname import find_project_name
from stack.variables.interpolation import Variables

_NO_NODE = (("node", "no suitable node"),)


@pytest.mark.parametrize(
    ("facts", "label", "reason"),
    [
        (ServiceFacts(2, 2), "Running", ""),
        (ServiceFacts(0, 1, waits=(("new-task", "soon"),)), "Starting", ""),
        (ServiceFacts(0, 1, waits=_NO_NODE), "Waiting", "no suitable node"),
        (ServiceFacts(1, 2, waits=_NO_NODE), "Degraded", "no suitable node"),
        (ServiceFacts(0, 1, failure="exit 1", update="updating"), "Failing", "exit 1"),
        (ServiceFacts(1, 1, failure="exit 1", update="paused"), "Update paused", "exit 1"),
        (ServiceFacts(1, 1, recent_failure="exit 1"), "Restarted", "exit 1"),
        (ServiceFacts(1, 1, warning="rolled back"), "Warning", "rolled back"),
        (ServiceFacts(0, 1, 1), "Completed", ""),
        (ServiceFacts(0, 1, 1, is_job=True, is_scheduled=True), "Scheduled", ""),
        (ServiceFacts(is_stopped=True, failure="exit 1"), "Stopped", ""),
        (ServiceFacts(), "No tasks", ""),
    ],
)
def test_states(facts, label, reason):
    """Each has its reason."""
    state = decide_state(facts)
    assert (state.label, state.reason) == (label, reason)


def test_an_open_outage_is_never_well():
    """Whatever the tasks and the update do."""
    for running, update in itertools.product((0, 1, 2), ("", "updating", "paused")):
        found = decide_state(ServiceFacts(running, 2, update=update, outage="requests fail"))
        assert found[:3] == ("Failing", "bad", "requests fail")


def _service(name, depends_on="", **mounts):
    labels = {NAMESPACE_LABEL: name.partition("_")[0], "swarm.depends.on": depends_on}
    listed = [
        {"Type": "volume", "Source": source, "VolumeOptions": {"Labels": labels if is_own else {}}}
        for source, is_own in mounts.items()
    ]
    task = {"ContainerSpec": {"Mounts": listed}}
    return {"Spec": {"Name": name, "Labels": labels, "TaskTemplate": task}}


def test_services_come_after_their_dependencies():
    """A cycle ends the order."""
    needs = {"web": "db=healthy,gone", "db": "", "x": "y", "y": "x"}
    rounds = order_services("a", [_service(f"a_{name}", text) for name, text in needs.items()])
    names = [[service["Spec"]["Name"] for service in found] for found in rounds]
    assert names == [["a_db"], ["a_web"], ["a_x", "a_y"]]


def test_only_a_stacks_own_volumes_are_removed():
    """The stack `a_b` has names with the prefix of `a`."""
    services = [_service("a_web", taken=True, outer=False, lent=True), _service("b_web", both=True)]
    volumes = [
        StackVolume("a_left", stack="a"),
        StackVolume("taken", state=IN_USE, users=("a_web",)),
        StackVolume("outer", stack="a"),
        StackVolume("in_file", stack="a"),
        StackVolume("both", stack="a"),
        StackVolume("a_slot-1", stack="a", state=IN_USE, users=("a_web", "c_web")),
        StackVolume("lent", stack="b", state=IN_USE, users=("a_web",)),
        StackVolume("a_nfs", stack="a", is_remote=True),
        StackVolume("a_by_hand"),
        StackVolume("a_b_data", stack="a_b"),
    ]
    chosen = choose_volumes("a", volumes, services, {"in_file"})
    assert [volume.name for volume in chosen if not volume.kept_because] == ["a_left", "taken"]
    assert len(chosen) == len(volumes) - 1


def test_the_help_has_each_command_once():
    """A new command needs a section."""
    shown = sorted(name for name, entry in main.TABLES["swarm"].items() if not entry.hidden)
    assert sorted(" ".join(SECTIONS.values()).split()) == shown


@pytest.mark.parametrize("line", ["dow", "leav", "rm", "restor", "service rn", "volume prun"])
def test_no_suggestion_is_destructive(line, capsys):
    """At the top, in a group, or from another group."""
    assert main.run(line.split()) == 1
    suggestion = capsys.readouterr().err.splitlines()[0].partition("did you mean")[2]
    assert DESTRUCTIVE.isdisjoint(suggestion.strip("?").split())


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("services: {web: {hostname: a, container_name: b}}", "folder"),
        ("networks: {default: {name: other}}", "folder"),
        ("\ufeffname: shop\r\n", "shop"),
        ('{"name": "shop"}', "shop"),
        ('"n\\x61me": shop', "shop"),
        ("x-a: &a {name: shop}\n<<: *a", "shop"),
    ],
)
def test_a_projects_name_is_found_however_it_is_written(text, name):
    """A file without the word is not parsed."""
    assert find_project_name([("compose.yaml", text)], Variables({}), "/srv/folder") == name
