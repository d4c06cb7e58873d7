"""What may be asked for beside a forced new cluster."""

import msgspec
import pytest

from engine.interfaces.backend import InitRequest
from node.statemachine.forcing import refuse_beside_force
from proto.errors import InvalidError
from proto.objects import ClusterSpec, NodeAvailability


def request(**changes):
    """Make what a client sends when nothing more was asked for, with changes."""
    unsaid = {"listen_addr": "0.0.0.0:2377", "subnet_size": 24, "force_new_cluster": True}
    return InitRequest(**{**unsaid, **changes})


def test_what_is_stored_already_is_refused_by_name():
    """Nothing that was asked for is ignored."""
    refuse_beside_force(request(auto_lock=True, spec=ClusterSpec(auto_lock_managers=True)))
    spec = ClusterSpec(
        task_history_retention_limit=7, node_cert_expiry_ns=3_600 * 10**9, labels={"a": "b"}
    )
    with pytest.raises(InvalidError) as caught:
        refuse_beside_force(
            request(
                default_addr_pool=("10.5.0.0/16",),
                subnet_size=26,
                availability=NodeAvailability.DRAIN,
                spec=spec,
            )
        )
    for name in (
        "--default-addr-pool",
        "--default-addr-pool-mask-length",
        "--availability",
        "--task-history-limit",
        "--cert-expiry",
        "cluster labels",
    ):
        assert name in caught.value.message


@pytest.mark.parametrize("name", sorted(ClusterSpec.__struct_fields__))
def test_no_setting_of_the_cluster_is_forgotten(name):
    """Whatever a client sets, it is done or named."""
    values = {
        "name": "other",
        "labels": {"a": "b"},
        "external_cas": (object(),),
        "task_log_driver": object(),
    }
    value = values.get(name, 77)
    spec = msgspec.structs.replace(ClusterSpec(), **{name: value})
    if name == "auto_lock_managers":
        refuse_beside_force(request(spec=spec))
        return
    with pytest.raises(InvalidError, match="does not accept"):
        refuse_beside_force(request(spec=spec))
