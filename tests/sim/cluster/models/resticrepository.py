"""A repository of restic, reached by HTTP/2. Packs have the real format, which repairs rely on.

Source: restic's manual, "References".
"""

import asyncio
import hashlib
import json
import struct

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305
from h2 import events
from h2.connection import H2Connection

from proto.world import draw_secret

_ENTRY, _KINDS = struct.Struct("<BI32s"), ("data", "tree")
_ATTEMPTS_MAX = 10


class FatalError(Exception):
    """Ends restic with exit code 1."""


def _compute_id(data):
    return hashlib.sha256(data).hexdigest()


def _apply_cipher(key, iv, data):
    return Cipher(algorithms.AES(key), modes.CTR(iv)).encryptor().update(data)


def _sign(key, iv, data):
    return Poly1305.generate_tag(key[48:] + _apply_cipher(key[32:48], iv, bytes(16)), data)


def _seal(key, data):
    data = _apply_cipher(key[:32], iv := draw_secret(16), data)
    return iv + data + _sign(key, iv, data)


def _unseal(key, sealed):
    iv, data = sealed[:16], sealed[16:-16]
    if len(sealed) < 32 or _sign(key, iv, data) != sealed[-16:]:
        raise FatalError("ciphertext verification failed")
    return _apply_cipher(key[:32], iv, data)


class _Client:
    def __init__(self, sock):
        self._socket, self._state = sock, H2Connection()
        self._state.initiate_connection()

    async def request(self, method, path, body=b""):
        for attempt in range(_ATTEMPTS_MAX):
            status, data = await self._exchange(method, path, body)
            if status < 300:
                return data
            if status < 500:
                break
            await asyncio.sleep(0.5 * 1.5**attempt)
        raise FatalError(f"<{path}> does not exist" if status == 404 else f"response {status}")

    async def _exchange(self, method, path, body):
        state, loop, status, data = self._state, asyncio.get_running_loop(), 0, b""
        head = {":method": method, ":path": f"/{path}", ":scheme": "http", ":authority": "manager"}
        stream = state.get_next_available_stream_id()
        state.send_headers(stream, [*head.items(), ("content-length", str(len(body)))], not body)
        while True:
            while body and (size := min(state.local_flow_control_window(stream), 1 << 14)):
                state.send_data(stream, body[:size], end_stream=len(body) <= size)
                body = body[size:]
            if output := state.data_to_send():
                await loop.sock_sendall(self._socket, output)
            if not (received := await loop.sock_recv(self._socket, 1 << 20)):
                raise FatalError("rclone stdio connection already closed")
            for event in state.receive_data(received):
                if isinstance(event, events.ResponseReceived):
                    status = int(dict(event.headers)[b":status"])
                elif isinstance(event, events.DataReceived):
                    data += event.data
                    state.acknowledge_received_data(event.flow_controlled_length, stream)
                elif isinstance(event, events.StreamEnded):
                    return status, data
                elif isinstance(event, events.StreamReset) and event.stream_id == stream:
                    return 500, b""


class Repository:
    """One run's view. `packs` has the indexed blobs of each pack."""

    def __init__(self, sock, password):
        self._request, self._password = _Client(sock).request, hashlib.sha512(password).digest()
        self.key, self.packs, self._fetched = b"", {}, {}

    async def create(self):
        await self._request("POST", "?create=true")
        if await self.list("keys"):
            raise FatalError("repository already contains keys")
        self.key = draw_secret(64)
        await self._store("keys", _seal(self._password, self.key))
        await self._request("POST", "config", _seal(self.key, b'{"version":1}'))

    async def open(self):
        await self._request("HEAD", "config")
        if not (names := await self.list("keys")):
            raise FatalError("wrong password or no key found")
        self.key = _unseal(self._password, await self._request("GET", f"keys/{names[0]}"))
        await self.load("config")

    async def list(self, folder):
        return sorted(row["name"] for row in json.loads(await self._request("GET", f"{folder}/")))

    async def _store(self, folder, data):
        await self._request("POST", f"{folder}/{_compute_id(data)}", data)
        return _compute_id(data)

    async def save(self, folder, document):
        return await self._store(folder, _seal(self.key, json.dumps(document).encode()))

    async def load(self, path):
        return json.loads(_unseal(self.key, await self._request("GET", path)))

    async def delete(self, folder, names):
        for name in names:
            await self._request("DELETE", f"{folder}/{name}")

    async def load_index(self):
        for name in await self.list("index"):
            self.packs |= {p["id"]: p["blobs"] for p in (await self.load(f"index/{name}"))["packs"]}

    async def save_index(self, names):
        await self.save("index", {"packs": [{"id": n, "blobs": self.packs[n]} for n in names]})

    async def fetch_pack(self, name):
        if name not in self._fetched:
            self._fetched[name] = await self._request("GET", f"data/{name}")
        return self._fetched[name]

    async def index_pack(self, name):
        """Add the blobs that a pack's header names."""
        pack, blobs, offset = await self.fetch_pack(name), [], 0
        header = _unseal(self.key, pack[-4 - int.from_bytes(pack[-4:], "little") : -4])
        for kind, size, digest in _ENTRY.iter_unpack(header):
            blobs.append(
                {"id": digest.hex(), "type": _KINDS[kind], "offset": offset, "length": size}
            )
            offset += size
        self.packs[name] = blobs

    async def save_blobs(self, kind, contents):
        """Store in one pack what the index lacks, and return all IDs."""
        known = {blob["id"] for blobs in self.packs.values() for blob in blobs}
        new = {i: _seal(self.key, c) for c in contents if (i := _compute_id(c)) not in known}
        if new:
            rows = (_ENTRY.pack(_KINDS.index(kind), len(new[i]), bytes.fromhex(i)) for i in new)
            header = _seal(self.key, b"".join(rows))
            pack = b"".join((*new.values(), header, len(header).to_bytes(4, "little")))
            self._fetched[name := await self._store("data", pack)] = pack
            await self.index_pack(name)
        return list(map(_compute_id, contents))

    def find_blob(self, blob_id):
        for name, blobs in self.packs.items():
            for blob in blobs:
                if blob["id"] == blob_id:
                    return name, blob
        raise FatalError(f"id {blob_id[:8]} not found in repository")

    async def load_blob(self, blob_id):
        name, blob = self.find_blob(blob_id)
        return _unseal(self.key, (await self.fetch_pack(name))[blob["offset"] :][: blob["length"]])
