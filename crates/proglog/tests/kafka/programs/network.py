"""Network namespaces that end with this process, and a load balancer between them."""

import ctypes
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from cluster import background

CLONE_NEWNET = 0x40000000


def enter_own_network():
    """Starts this program again in a namespace that has only loopback, so that the machine's network stays as it is."""
    if os.environ.get("OWN_NETWORK_OF") != str(os.getpid()):
        variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        variables |= {"OWN_NETWORK_OF": str(os.getpid()), "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
        os.execvpe("unshare", ["unshare", "-rn" if os.geteuid() else "-n", sys.executable, "-B", *sys.argv], variables)
    ip("link set lo up")


def ip(*commands, under=()):
    subprocess.run([*under, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def add_bridge(name, address):
    ip(f"link add name {name} type bridge", f"address add {address}/24 dev {name}", f"link set dev {name} up")


class Host:
    """A namespace that reaches only the addresses of its bridge. A command that begins with `enter` runs there."""

    def __init__(self, cluster, bridge, address):
        holder = cluster.spawn("hosts", ["unshare", "-n", "sh", "-c", "echo; exec cat"])
        assert holder.stdout.readline(), "unshare has failed"
        self.address, self.namespace, link = address, f"/proc/{holder.pid}/ns/net", f"veth{holder.pid}"
        self.enter = ["nsenter", f"--net={self.namespace}"]
        ip(f"link add name {link} type veth peer name eth0 netns {holder.pid}")
        ip(f"link set dev {link} master {bridge} up")
        ip("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up", under=self.enter)

    def call(self, function):
        """Calls a function in this namespace. The sockets that it opens stay there."""

        def inside():
            with open(self.namespace) as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "setns has failed")
            return function()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(inside).result()


def balance(front, backends):
    """Passes each connection to the next backend that accepts it, after a header of the PROXY protocol."""
    server = socket.create_server(front)

    def serve(order):
        while True:
            background(partial(_forward, server.accept()[0], order))
            order = order[1:] + order[:1]

    background(partial(serve, backends))


def _forward(client, backends):
    with client, suppress(OSError):
        (source, source_port), (front, front_port) = client.getpeername(), client.getsockname()
        for backend in backends:
            with socket.socket() as node:
                if node.connect_ex(backend) == 0:
                    node.sendall(f"PROXY TCP4 {source} {front} {source_port} {front_port}\r\n".encode())
                    requests = background(partial(_copy, client, node))
                    _copy(node, client)
                    requests.join()
                    return


def _copy(source, target):
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
