"""What the tests' fake servers share."""

import http.server
import ssl
import sys
import traceback


class KeepsErrors:
    """A mixin for `socketserver` that keeps the handlers' errors for the end of the test.

    A client that hangs up is no error of the server: Docker's gives up a ping after two seconds,
    and others close as soon as they have read a status.
    """

    def __init__(self, *arguments, **options):
        self.errors = []
        super().__init__(*arguments, **options)

    def handle_error(self, *_arguments):
        """Keep the error, which would be taken for a command's output if it were printed."""
        if not isinstance(sys.exception(), ConnectionError | ssl.SSLError):
            self.errors.append(traceback.format_exc())


class FakeHTTPServer(KeepsErrors, http.server.ThreadingHTTPServer):
    """Fails its test when it is closed, if a handler had an error."""

    def server_close(self):
        """Close the socket, and report the errors."""
        super().server_close()
        assert self.errors == []
