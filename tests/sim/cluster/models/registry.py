"""A registry outside the cluster, and the nodes' settings for registries."""

import asyncio
import gzip
import json
import ssl
from unittest import mock

from aiohttp import web

from tests.support.mockregistry import OCI, MockRegistry, Request, digest, layer
from worker.images.distribution.endpoints import RegistryRules
from worker.images.registriesconf import parse_registries

from .web import serve_http

DOMAIN = "registry.example.com"
_ADDRESS = "192.0.2.70"
_SETTINGS = f'[[registry]]\nlocation = "{DOMAIN}"\ninsecure = true'.encode()


class Registry(MockRegistry):
    """All repositories have the same tags."""

    def add_image(self, tag, command, layers=(), **settings):
        """Return the descriptor of a new image. All images share their first layer."""
        layers = [layer({"base": b""}), *(layers or [layer({"command": command.encode()})])]
        config = {
            "architecture": "amd64",
            "os": "linux",
            "config": {"Cmd": command.split(), **settings},
            "rootfs": {"type": "layers", "diff_ids": list(map(digest, layers))},
        }
        packed = (gzip.compress(data, 0, mtime=0) for data in layers)
        manifest = {
            "mediaType": f"{OCI}manifest.v1+json",
            "config": self.blob(json.dumps(config).encode(), f"{OCI}config.v1+json"),
            "layers": [self.blob(data, f"{OCI}layer.v1.tar+gzip") for data in packed],
        }
        return self.put(tag, manifest)

    def respond(self, request, body):
        self.requests.append(Request(request.method, request.path, request.headers, body))
        reply = self.reply(self.requests[-1])
        return web.Response(status=reply.status, body=reply.body, headers=reply.headers)


async def _look_up(name):
    return [row[-1][0] for row in await asyncio.get_running_loop().getaddrinfo(name, 0)]


def get_registry(cluster):
    """Return the registry that all features of a cluster share; it has an `outage`."""
    if not hasattr(cluster, "registry"):
        registry = cluster.registry = Registry()
        registry.outage = serve_http(cluster, _ADDRESS, registry.respond)
        cluster.loop.network.names[DOMAIN] = _ADDRESS
        rules = RegistryRules([parse_registries(_SETTINGS, "registries.conf")])
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        for name, model in {
            "distribution.dns._lookup": _look_up,
            "distribution.hostconfig.read_rules": lambda: rules,
            "distribution.hostconfig.tls_context": lambda *_, **_options: tls,
            "transfer.sources._has_policy": lambda _reference: False,
        }.items():
            cluster.installed.enter_context(mock.patch(f"worker.images.{name}", model))
        cluster.installed.enter_context(mock.patch.dict("os.environ", no_proxy="*", NO_PROXY="*"))
    return cluster.registry
