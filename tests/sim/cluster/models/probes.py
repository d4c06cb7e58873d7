"""What a node's probes find on its overlay networks, given the cut links and one defect."""

import asyncio

from proto.errors import NotFoundError
from proto.networking import examination as wire

DEFECTS = {
    "firewall": "port",
    "egress": "port",
    "path": "mtu",
    "link": "mtu",
    "offload": "checksum",
    "entry": "entry",
    "cable": "unreachable",
}
"""What may be wrong with one host's data path, and the kind of finding that it should give."""
PATH_BYTES = 1234
_MTU, _OVERHEAD, _TEST_SECONDS = 1450, 50, 2.0


def _strip(address):
    return address.partition("/")[0]


class Probes:
    """`defects` has a key of `DEFECTS` by address. Only probes notice them."""

    def __init__(self, network):
        self._network, self.defects = network, {}

    def _measure_path(self, source, target):
        """Return the largest packet that passes the tunnel."""
        ends = self.defects.get(source), self.defects.get(target)
        if source == target:
            return _MTU
        is_blocked = "cable" in ends or ends[0] == "egress" or ends[1] == "firewall"
        if is_blocked or not self._network.passes(source, target):
            return 0
        return PATH_BYTES if {"path", "link"}.intersection(ends) else _MTU

    async def examine(self, host, request):
        """Stand for `ContainerNetworks.examine`."""
        if isinstance(request, wire.PathExamination):
            return await type(network := host.machine.network).examine(network, request)
        if isinstance(request, wire.ListenersExamination):
            return wire.ProgramPorts((wire.ProgramPort(80, "0.0.0.0"), wire.ProgramPort(81, "::1")))
        if isinstance(request, wire.TraceExamination):
            return self._trace(host, request)
        await asyncio.sleep(_TEST_SECONDS)
        known = filter(host.machine.network.networks.networks.get, request.network_ids)
        reports = tuple(self._test(host, network, request.sizes) for network in known)
        return wire.NetworkReports(reports, host.clock.wall())

    def _test(self, host, network, sizes):
        state, defect = host.machine.network.networks, self.defects.get(host.address)
        nodes = {endpoint.node_id for endpoint in state.endpoints.get(network, {}).values()}
        peers = [
            p for p in state.peers.values() if p.node_id in nodes and p.address != host.address
        ]
        receptions = []
        for peer in peers:
            size, other = (
                self._measure_path(peer.address, host.address),
                self.defects.get(peer.address),
            )
            is_open = self._network.is_open(peer.address, host.address)
            reception = wire.Reception(
                node_id=peer.node_id,
                has_small=size > 0,
                has_full=size == _MTU,
                has_checksum=size > 0 and other != "offload",
                has_answered=is_open and "cable" not in {defect, other},
                size_max=max(tried for tried in (0, 100, _MTU, *sizes) if tried <= size),
            )
            receptions.append(reception)
        kinds = ("device", "forwarding", "service", "port", "node") if defect == "entry" else ()
        return wire.NetworkReport(
            network_id=network,
            mtu=_MTU,
            underlay_mtu=(PATH_BYTES if defect == "link" else _MTU) + _OVERHEAD,
            overhead=_OVERHEAD,
            peers=len(peers),
            faults=tuple(reception for reception in receptions if not reception.is_faultless),
            differences=tuple(wire.KernelDifference(kind=kind, subject="x") for kind in kinds),
            differences_count=len(kinds),
        )

    def _trace(self, host, request):
        state, places = host.machine.network.networks, host.machine.network.places
        if request.container_id not in places:
            raise NotFoundError("container", request.container_id)
        for network in (place.network_id for place in places[request.container_id]):
            for service in state.services.get(network, {}).values():
                if request.host in service.names:
                    endpoints = state.endpoints.get(network, {}).values()
                    serving = (e for e in endpoints if e.service_id == service.id and e.is_serving)
                    tried = tuple(self._connect(host, e, request.port) for e in serving)
                    return wire.TraceReport(
                        lookup="found",
                        addresses=(address := _strip(service.addresses[0]),),
                        connection=tried[0].connection if tried else "refused",
                        network_id=network,
                        services={address: tuple(container.address for container in tried)},
                        containers=tried,
                        mtu=_MTU,
                    )
        return wire.TraceReport(lookup="unknown")

    def _connect(self, host, endpoint, port):
        ends = host.address, host.machine.network.networks.peers[endpoint.node_id].address
        size = min(self._measure_path(*ends), self._measure_path(*reversed(ends)))
        return wire.TracedContainer(
            address=_strip(endpoint.addresses[0]),
            connection=("accepted" if port == 80 else "refused") if size else "silent",
            has_answered=size > 0,
            has_answered_full=size == _MTU,
        )
