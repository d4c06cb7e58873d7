"""Compares what `inspect` and `ps` show of all services with what the machines have."""

import ipaddress
from collections import Counter


def _strip_prefix(address):
    return address.partition("/")[0]


def check_template(service, container):
    """A container has the variables, limits, networks and mounts of its service."""
    template, config = service["Spec"]["TaskTemplate"], container.config
    spec, limits = template["ContainerSpec"], template.get("Resources", {}).get("Limits", {})
    facts = {
        "variables": set(spec.get("Env", ())) <= set(config.env),
        "limits": limits.get("MemoryBytes", 0) == config.limits.memory_bytes,
        "mounts": {m["Target"] for m in spec.get("Mounts", ())}
        <= {m.target for m in config.mounts},
        "networks": {network["Target"] for network in template.get("Networks", ())}
        == {place.network_id for place in container.places},
    }
    for name in (name for name, holds in facts.items() if not holds):
        yield f"a container differs from its spec: the {name} of {config.name}"


def check_addresses(cluster, manager):
    """Addresses are unique and within their networks, and each node knows all VIPs and ports."""
    services = cluster.inspect(manager, "service")
    vips = {
        (vip["NetworkID"], service["ID"]): _strip_prefix(vip["Addr"])
        for service in services
        for vip in service["Endpoint"].get("VirtualIPs", ())
        if "." in vip.get("Addr", "")
    }
    used = Counter((network, address) for (network, _), address in vips.items())
    for container in cluster.list_running():
        used.update((p.network_id, _strip_prefix(a)) for p in container.places for a in p.addresses)
    yield from (f"an address is used twice: {key}" for key, count in used.items() if count > 1)
    ports = sorted(
        (port["PublishedPort"], port["Protocol"], port["TargetPort"], service["ID"])
        for service in services
        for port in service["Endpoint"].get("Ports", ())
        if port["PublishMode"] == "ingress"
    )
    paused = {
        service["ID"]: service["Spec"]["Name"]
        for service in services
        if "paused" in service.get("UpdateStatus", {}).get("State", "")
    }
    for host in cluster.hosts.values():
        yield from _check_node(host, vips, ports, used, paused)
        yield from _check_backends(cluster, host, services, paused.values())


def _check_backends(cluster, host, services, paused):
    network = host.machine.network
    ports = {service["Spec"]["Name"]: service["Endpoint"].get("Ports", ()) for service in services}
    # Behind a paused update, old tasks keep their old ports, and get no new ones.
    exempt = {
        network.attachments[c.config.id].address
        for c in cluster.list_running()
        if c.host is host and c.service in paused and c.config.id in network.attachments
    }
    wanted = {
        (port.get("PublishedPort"), port["TargetPort"], network.attachments[c.config.id].address)
        for c in cluster.list_running()
        for port in ports.get(c.service, ())
        if c.host is host and c.is_serving
    }
    found = {
        (p.published_port, p.target_port, a) for p in network.published[-1] for a in p.backends
    }
    if wrong := sorted(row for row in found ^ wanted if row[2] not in exempt):
        yield f"a port leads to the wrong containers: {host.name}: {wrong}"


def _check_node(host, vips, ports, used, paused):
    state = host.machine.network.networks
    found = sorted(
        (port.published_port + i, port.protocol, port.target_port + i, port.service_id)
        for port in state.ports.values()
        for i in range(port.count)
        if port.service_id.rpartition(".")[0] not in paused  # The ports of its old tasks.
    )
    if found != ports:
        yield f"a node publishes the wrong ports: {host.name} has {found}, not {ports}"
    for (network, service), address in vips.items():
        known = state.services.get(network, {}).get(service)
        if network in state.networks and address not in (known.addresses if known else ()):
            yield f"a node has the wrong VIP: {host.name} has {known}, not {address}"
    for network, address in used:
        if known := state.networks.get(network):
            subnets = [ipaddress.ip_network(subnet.cidr, strict=False) for subnet in known.subnets]
            if not any(ipaddress.ip_address(address) in subnet for subnet in subnets):
                yield f"an address is outside its network: {address} on {host.name}"


def check_tasks(cluster, manager):
    """`service ps` and `service logs` show the containers that run."""
    if not (names := cluster.require(manager, "service ls --format {{.Name}}").split()):
        return
    rows = cluster.list(manager, f"service ps --no-trunc {' '.join(names)}")
    shown = sorted((r["ID"], r["Node"]) for r in rows if r["CurrentState"].startswith("Running"))
    if shown != (running := sorted((c.task, c.host.name) for c in cluster.list_running())):
        yield f"service ps is wrong: it has {shown}, not {running}"
    containers = [c for c in cluster.list_running() if c.service == names[0]]
    lines = cluster.run(manager, f"service logs --raw {names[0]}").output.splitlines()
    for container in containers:
        if lines.count(container.config.name) != 1:
            yield f"service logs is wrong: {container.config.name} in {lines}"
