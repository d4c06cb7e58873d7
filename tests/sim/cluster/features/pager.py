"""A webhook gets each alert and its end, although it fails or hangs at times."""

import socket
from http import HTTPStatus

from aiohttp import web

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.outside import Outage

_ADDRESS = "192.0.2.99"


class Pager(Feature):
    """`pager fails|hangs SECONDS` is a fault of the receiver."""

    @staticmethod
    def draw_lines(rng, _managers, hosts):
        while True:
            yield f"after 0 {rng.choice(('unplug', 'isolate'))} {rng.choice(hosts)} for 60"
            yield "wait 30"
            yield f"pager {Outage.draw_words(rng)}"

    def set_up(self):
        self._messages, self._outage = {}, Outage(self.cluster.loop)
        self.cluster.start_server(_ADDRESS, self._serve)
        self.cluster.require("n1", "alert channel add ops --url-stdin", f"http://{_ADDRESS}/")

    async def _serve(self):
        loop = self.cluster.loop
        listener = loop.network.create_socket(socket.AF_INET)
        listener.bind((_ADDRESS, 80))
        await loop.create_server(web.Server(self._receive), sock=listener)

    async def _receive(self, request):
        if await self._outage.refuses():
            return web.Response(status=HTTPStatus.SERVICE_UNAVAILABLE)
        try:
            message = await request.json()
        except ConnectionError:
            return web.Response(status=HTTPStatus.BAD_REQUEST)
        self.cluster.note("paged", id=message["ID"], summary=message["Alert"]["Summary"])
        self._messages.setdefault(message["ID"], message)
        return web.Response()

    def perform(self, words):
        self._outage.begin(*words)

    def check(self, manager):
        firing, seen = {}, set()
        for message in self._messages.values():
            alert = message["Alert"]
            key = alert["Rule"], alert["Object"]
            seen.add(alert["ID"][:12])
            # A manager without a quorum can store nothing, and so forgets its alert when it dies.
            if key[0] in {"quorum-lost", "state-not-stored", "manager-locked"}:
                continue
            if message["Status"] == "resolved":
                if firing.pop(key, None) is None:
                    yield f"an alert has ended before it began: {key}"
            elif firing.setdefault(key, alert["ID"]) != alert["ID"]:
                yield f"one outage has two alerts: {key}"
        for row in self.cluster.list(manager, "alert ls --all"):
            if row["State"] == "firing":
                firing.pop((row["Rule"], row["Object"]), None)
            if row["ID"] not in seen and row["Rule"] != "channel-failing":
                yield f"an alert was not sent: {row['Rule']} {row['Object']}"
        if firing:
            yield f"the end of an alert was not sent: {list(firing)}"


FEATURE = Pager
