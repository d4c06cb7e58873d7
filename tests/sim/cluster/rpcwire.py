"""One connection of the model of gRPC: frames, the check of certificates, and pings."""

import asyncio
import contextlib
import functools
import marshal

from cryptography import x509
from cryptography.exceptions import InvalidSignature


@functools.lru_cache(256)
def is_trusted(chain_pem, roots_pem, name=""):
    """Tell whether a chain leads to one of the roots, and its first certificate has the name."""
    chain = x509.load_pem_x509_certificates(chain_pem)
    names = chain[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    if name and name not in names.get_values_for_type(x509.DNSName):
        return False
    for certificate in chain:
        for root in x509.load_pem_x509_certificates(roots_pem):
            with contextlib.suppress(ValueError, InvalidSignature):
                certificate.verify_directly_issued_by(root)
                return True
    return False


class Wire(asyncio.Protocol):
    """Passes each frame `(kind, *fields)` to the method `on_KIND`."""

    def __init__(self, silence_seconds, answer_seconds, pause_seconds):
        self._seconds = silence_seconds, answer_seconds, pause_seconds
        self._loop = asyncio.get_running_loop()
        self._buffer = bytearray()
        self._timer = self._socket = self.transport = None

    def connection_made(self, transport):
        self.transport, self._socket = transport, transport._sock
        self._socket.timeout_seconds = self._seconds[1]
        self._timer = self._loop.call_later(self._seconds[0], self._ping)

    def connection_lost(self, _error):
        self._timer.cancel()

    def send(self, *frame):
        if not self.transport.is_closing():
            data = marshal.dumps(frame)
            self.transport.write(len(data).to_bytes(4) + data)

    def data_received(self, data):
        buffer = self._buffer
        buffer += data
        while len(buffer) >= (end := 4 + int.from_bytes(buffer[:4])):
            kind, *fields = marshal.loads(buffer[4:end])
            del buffer[:end]
            if not self.transport.is_closing():
                getattr(self, f"on_{kind}")(*fields)

    def _ping(self):
        silence, answer, pause = self._seconds
        # A ping whose answer is certain is left out, to save time.
        if isinstance(self._socket.name, tuple) and self._socket.is_peer_responsive:
            self._timer = self._loop.call_later(silence, self._ping)
        else:
            self.send("ping")
            self._timer = self._loop.call_later(answer + pause, self.transport.abort)

    def on_ping(self):
        self.send("pong")

    def on_pong(self):
        self._timer.cancel()
        self._timer = self._loop.call_later(self._seconds[0], self._ping)
