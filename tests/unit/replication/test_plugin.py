"""A volume plugin with the driver's name keeps working."""

from msgspec.structs import replace

from manager.control.services.replicated_volumes import admit_mounts
from manager.store.volumes.replicated.rows import PLUGIN
from proto.objects import Driver, Mount, Node, Service
from scheduler.fleet import Fleet
from tests.unit.access.conftest import spec_of


def describe_service(**options):
    """Return the spec of a service with a volume of that driver."""
    driver = Driver(name="replicated", options=options)
    return spec_of(mounts=(Mount(source="data", target="/data", volume_driver=driver),))


def install_plugin(story, name):
    """Let a node report the plugin."""
    description = story.view.nodes.get(name).description
    engine = replace(description.engine, plugins=(PLUGIN,))
    story.change(Node, name, description=replace(description, engine=engine))


def test_new_volume_goes_to_the_plugin(story):
    """Even with options that the built-in driver has."""
    install_plugin(story, "w2")
    story.run(lambda tx: admit_mounts(tx, Service(id="s", spec=describe_service(size="1G")), None))
    assert story.find("data") is None


def test_foreign_options_need_a_node_with_the_plugin(story):
    """The answer for a template with the built-in options is not reused."""
    install_plugin(story, "w2")
    fleet = Fleet(story.view.nodes)
    assert len(fleet.suitable(describe_service(size="1G").task).nodes) == 3
    assert list(fleet.suitable(describe_service(colour="red").task).nodes) == ["w2"]
