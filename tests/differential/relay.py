"""A TCP relay on loopback that can drop a connection at a chosen command."""

import contextlib
import select
import socket
import socketserver
import threading

from nodes import HOST


class Forwarder(socketserver.BaseRequestHandler):
    def handle(self):
        relay = self.server
        with contextlib.suppress(OSError), socket.create_connection((HOST, relay.target_port)) as target:
            others = {self.request: target, target: self.request}
            while True:
                source = select.select(others, [], [])[0][0]
                data = source.recv(1 << 16)
                if not data:
                    return
                others[source].sendall(data)
                if source is self.request and relay.fatal_word and relay.fatal_word in data:
                    relay.dropped_count += 1
                    return


class Relay(socketserver.ThreadingTCPServer):
    """A request that contains `fatal_word` arrives, but its connection ends before the reply."""

    daemon_threads = True

    def __init__(self, target_port):
        super().__init__((HOST, 0), Forwarder)
        self.target_port, self.fatal_word, self.dropped_count = target_port, None, 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.shutdown()
        super().server_close()
