"""What replication needs of each host's kernel beside btrfs: fences, boots and its port."""

import contextlib
import shutil
from types import SimpleNamespace
from unittest import mock

from proto.volumes.replication.wire import REPLICATION_PORT
from proto.world import get_world
from tests.sim.cluster.models.fence import Fence
from worker.replication import peers


class Kernels:
    """Keeps the `Fence` of each container in `fences`."""

    def __init__(self, fences):
        self._fences, self._entered, self._booted_at = fences, None, {}

    @contextlib.contextmanager
    def install(self):
        models = {
            "fences.is_pinned": lambda ns: ns.name in get_world().host.machine.network.attachments,
            "fences.enter_namespace": self._enter,
            "fences.open_nft": lambda: self._entered,
            "fences.closing_soon": contextlib.nullcontext,
            "host.counting_suspension": self._count_from_boot,
            "host.boot_id": lambda: f"{self._booted_at[get_world().host]:.6f}",
        }
        with contextlib.ExitStack() as stack:
            for name, model in models.items():
                stack.enter_context(mock.patch(f"worker.replication.{name}", model))
            yield

    def _enter(self, namespace):
        self._entered = self._fences.setdefault(namespace.name, Fence(get_world().clock))

    def _count_from_boot(self, clock):
        booted_at = self._booted_at[get_world().host]
        return SimpleNamespace(wall=clock.wall, monotonic=lambda: clock.monotonic() - booted_at)

    def list_models(self, host):
        """Note the start of a daemon, and return its models."""
        reboot = host.machine.reboot

        def lose_power():
            self._booted_at.pop(host)
            host.machine.reboot = reboot
            reboot()

        if host not in self._booted_at:
            self._booted_at[host], host.machine.reboot = host.clock.monotonic(), lose_power
            if (leases := host.config.run_dir / "leases").exists():
                shutil.rmtree(leases)
        return {peers._listen: lambda: host._listen(f":{REPLICATION_PORT}")}
