"""Keys, tokens and nonces come from the secure source, which in the daemon is the system's."""

import random
import subprocess
import sys

from manager.control import Control
from node.managers.membership import ManagerMembership, NewCluster
from proto.objects import ClusterSpec, NodeAvailability, NodeDescription
from proto.world import World, enter_world

NEW = NewCluster(
    spec=ClusterSpec(auto_lock_managers=True),
    availability=NodeAvailability.ACTIVE,
    description=NodeDescription(hostname="m1"),
    advertise_addr="10.0.0.1:2377",
    default_address_pool=(),
    subnet_size=24,
    data_path_port=4789,
)


async def create_cluster(directory, **sources):
    """Return the ID and the secrets of a cluster, before and after a rotation."""
    world = World()
    vars(world).update(sources)
    with enter_world(world):
        membership, _ = await ManagerMembership.create(
            directory, NEW, clock=world.clock, rng=world.rng
        )
        try:
            first = membership.cluster()
            await Control(membership.store, world.clock, world.rng).cluster.update(
                first.version,
                first.spec,
                rotate_worker_token=True,
                rotate_manager_token=True,
                rotate_unlock_key=True,
            )
            rotated = membership.cluster()
        finally:
            await membership.close()
    secrets = {
        # The middle of a join token is the digest of the CA.
        text.rpartition("-")[2]
        for cluster in (first, rotated)
        for text in (cluster.unlock_key, cluster.join_tokens.worker, cluster.join_tokens.manager)
    }
    assert len(secrets) == 6
    return first.id, secrets


async def test_a_known_rng_gives_no_secret_away(tmp_path):
    """Two clusters with the same seed have the same ID, and no secret in common."""
    first_id, first = await create_cluster(tmp_path / "a", rng=random.Random(1))
    second_id, second = await create_cluster(tmp_path / "b", rng=random.Random(1))
    assert first_id == second_id
    assert first.isdisjoint(second)


async def test_secrets_follow_the_secure_source_alone(tmp_path):
    """So a simulation can repeat them."""
    first_id, first = await create_cluster(tmp_path / "a", secure_rng=random.Random(1))
    second_id, second = await create_cluster(tmp_path / "b", secure_rng=random.Random(1))
    assert first_id != second_id
    assert first == second


def test_the_daemon_runs_with_the_systems_secure_source(tmp_path):
    """The program starts as always, up to the point where it would compose its node."""
    program = """if True:
        import node.main, proto.world
        async def run(*_, **__):
            print(type(proto.world.get_world().secure_rng))
        node.main.run = run
        node.main.main()
    """
    command = [sys.executable, "-c", program, "--state-dir", tmp_path]
    assert subprocess.check_output(command, text=True) == "<class 'random.SystemRandom'>\n"
