"""Which nodes run the proxy, and which tasks it can reach. Pure."""

from __future__ import annotations

from manager.store import View
from proto.ids import ServiceID
from proto.networking.encryption import WIREGUARD_REMEDY
from proto.objects import Node, NodeState, ProxySettings, Task
from proto.states import TaskState

_NO_NETWORK = "none"


def is_proxy_node(settings: ProxySettings | None, node: Node) -> bool:
    """Tell whether a node runs the proxy, and so gets the private keys of the certificates."""
    return settings is not None and settings.selects(node.spec.labels)


def proxy_state(settings: ProxySettings, node: Node) -> tuple[str, str]:
    """Return whether a selected node's proxy is pending, running, failed or down, and its error."""
    status = node.description.proxy
    if node.status.state is NodeState.DOWN:
        return "down", ""
    if status is None or status.settings_version != settings.version:
        return "pending", ""
    return "running" if status.is_running else "failed", status.error


def is_encrypted(view: View, task: Task) -> bool:
    """Tell whether the requests to a task have to be encrypted between nodes."""
    networks = (view.networks.get(place.network_id) for place in task.networks)
    return any(network is not None and network.spec.is_encrypted for network in networks)


def obstacle(task: Task) -> str:
    """Return why the proxies cannot reach a task, whatever its state is; "" if they can."""
    if any(place.network_id == _NO_NETWORK for place in task.networks):
        return "its tasks have no network (network none)"
    return ""


def service_obstacle(view: View, settings: ProxySettings, service_id: ServiceID) -> str:
    """Return why some proxy cannot reach a running task of a service; "" if all can."""
    tasks = [
        task
        for task in view.tasks.find("service_id", service_id)
        if task.status.state is task.desired_state is TaskState.RUNNING
    ]
    if reasons := sorted(filter(None, (obstacle(task) for task in tasks))):
        return reasons[0]
    if any(is_encrypted(view, task) for task in tasks):
        known = (node for node in view.nodes if node.status.state is not NodeState.UNKNOWN)
        proxies = (node for node in known if is_proxy_node(settings, node))
        if names := sorted(node.name for node in proxies if not node.description.tunnel_key):
            return (
                f"its network is encrypted, and node {names[0]} has no WireGuard: there, "
                f"{WIREGUARD_REMEDY}"
            )
    return ""
