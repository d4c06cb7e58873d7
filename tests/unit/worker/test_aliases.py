"""The released import paths of code that has moved inside `worker` still work."""

from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("alias", "module", "names"),
    [
        ("logservers.connections", "runtime.logservers.connections", "connect refuse_missing"),
        ("logservers.messages", "runtime.logservers.messages", "LogSource writer_of"),
        ("logservers.sending", "runtime.logservers.sending", "LogServers has_rest"),
        ("task.health", "options.health", "Health HealthMonitor command_of merged"),
        ("task.events", "container", "Prepared"),
        ("standalone.gpus", "options.gpus", "gpu_variables no_driver"),
        ("standalone.addressing", "addressing", "BRIDGE_NAME JoinedNetwork PlaceRequest placed"),
        ("standalone.configurations", "addressing", "CONFIG_DRIVER"),
        ("standalone.planning", "options.ports", "WantedPort"),
        ("networking", "networktypes", "NOBODY NameSettings NetworkFigures"),
        ("ports", "options.ports", "DYNAMIC_PORT_MAX DYNAMIC_PORT_MIN"),
        ("container", "options.config", "hosts_of merged_env stop_signal_of"),
        ("container", "options.logs", "log_of tag_fields"),
        ("container", "options.mounts", "PlannedMount VolumeRequest container_mount planned_of"),
    ],
)
def test_alias_is_the_same_object(alias, module, names):
    """A copy would break `isinstance` and the comparison of structs."""
    old, new = import_module(f"worker.{alias}"), import_module(f"worker.{module}")
    for name in names.split():
        assert getattr(old, name) is getattr(new, name)
