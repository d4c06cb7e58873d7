"""The parts of libraries that the daemon defers stay unloaded, and work when they are used."""

from node.process.libraries import DEFERRED
from tests.unit.node.test_memory import WORKER, output_of

DEFER = "from node.process.libraries import defer_unused_parts; defer_unused_parts()\n"
MANAGER = f"import encodings.idna, node.managers.manager, nodeport.server{WORKER}"
# What `from PACKAGE import MODULE` defers; the table can only name the package.
SUBMODULES = {
    "aiohttp": "aiohttp.multipart",
    "google.protobuf.internal": "google.protobuf.internal.python_message",
    "structlog": "structlog.threadlocal",
}
USES = """
import asyncio, html, aiohttp, msgspec, yarl
from aiohttp import web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519
from proto.v1 import ca_pb2

async def echo(request):
    form = await request.post()
    return web.Response(text=f"{request.content_type} {form['file'].file.read().decode()}")

async def greet(request):
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    await socket.send_str("hello")
    await socket.close()
    return socket

async def main():
    app = web.Application()
    app.add_routes([web.post("/", echo), web.get("/", greet)])
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    url = "http://%s:%d" % runner.addresses[0]
    async with aiohttp.ClientSession() as session:
        form = aiohttp.FormData()
        form.add_field("file", b"content", filename="a")
        print(await (await session.post(url, data=form)).text())
        async with session.ws_connect(url) as socket:
            print(await socket.receive_str())
    await runner.cleanup()

asyncio.run(main())
key = ed25519.Ed25519PrivateKey.generate().public_key()
text = key.public_bytes(serialization.Encoding.OpenSSH, serialization.PublicFormat.OpenSSH)
print(serialization.load_ssh_public_key(text) == key)
print(yarl.URL("http://b\\xfccher.example").raw_host, "b\\xfccher".encode("idna").decode())
print(html.unescape("&lt;"), msgspec.json.schema(int)["type"])
for name in ca_pb2.DESCRIPTOR.message_types_by_name:
    assert str(getattr(ca_pb2, name).FromString(b"")) == ""
"""


def test_each_entry_keeps_a_module_unloaded():
    """An entry that a new release of its library has made useless should be removed."""
    names = {SUBMODULES.get(name, name) for names in DEFERRED.values() for name in names}
    assert names - set(output_of(MANAGER)) == set()
    assert names & set(output_of(DEFER + MANAGER)) == set()


def test_deferred_parts_work():
    """Each is imported at its first use."""
    assert output_of(DEFER + USES) == [
        *("multipart/form-data", "content", "hello", "True"),
        *("xn--bcher-kva.example", "xn--bcher-kva", "<", "integer"),
    ]
