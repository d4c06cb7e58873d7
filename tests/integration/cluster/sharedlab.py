"""One lab for the modules of a process that need nothing special; see the fixture `shared_lab`."""

from lab.lab import Lab

HOSTS = ("m1", "w1", "w2")
_BUILT_IN_NETWORKS = {"bridge", "docker_gwbridge", "host", "ingress", "none"}


def describe_setup(cluster):
    """Return what a module must leave as it was, if the next one is to get the same lab."""
    daemons = [cluster.host(name).daemon for name in HOSTS]
    if None in daemons:
        return None
    nodes = {name: (n["Spec"], n["Status"]["State"]) for name, n in cluster.nodes("m1").items()}
    return daemons, nodes, cluster.api("m1", "GET", "/swarm")["Spec"]


def remove_objects(cluster, eventually):
    """Remove the services, containers, files, networks and volumes that a module has left."""

    def remove_all(host, kind):
        for found in cluster.api(host, "GET", f"/{kind}"):
            if found.get("Name") not in _BUILT_IN_NETWORKS:
                cluster.api(host, "DELETE", f"/{kind}/{found.get('ID') or found['Id']}")

    def are_containers_gone():
        # Tasks would take their grace period.
        for host in HOSTS:
            if running := cluster.docker(host, "ps", "--all", "--quiet").stdout.split():
                cluster.docker(host, "rm", "--force", *running, check=False)
                return False
        return not cluster.api("m1", "GET", "/tasks")

    remove_all("m1", "services")
    eventually(are_containers_gone, what="the containers are removed")
    for kind in ("secrets", "configs", "networks"):
        remove_all("m1", kind)
    for host in HOSTS:
        for volume in cluster.api(host, "GET", "/volumes")["Volumes"]:
            cluster.api(host, "DELETE", f"/volumes/{volume['Name']}?purge=1")


class SharedLab:
    """Lends one cluster to module after module, and replaces it when one has changed its nodes."""

    def __init__(self, make_cluster, eventually):
        self._make_cluster, self._eventually = make_cluster, eventually
        self._cluster = self._setup = None

    def lend(self):
        """Return the cluster, without the objects of earlier modules."""
        if self._cluster is not None and describe_setup(self._cluster) == self._setup:
            remove_objects(self._cluster, self._eventually)
        else:
            self.close()
            self._cluster = self._make_cluster()
            self._setup = describe_setup(self._cluster)
        return self._cluster

    def close(self):
        """Remove the lab."""
        if self._cluster is not None:
            Lab(self._cluster.lab.name).down()
            self._cluster = None
