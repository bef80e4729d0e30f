"""Runs two containers of the image busybox:1 on a network with Testcontainers, and copies files."""

import pathlib
import urllib.request

import docker
from testcontainers.core.config import ConnectionMode, testcontainers_config as config
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

# The node has no registry with the image of Ryuk, which removes forgotten containers.
config.ryuk_disabled = True
# If the tests run in a container, the library would look for the node at their gateway.
config.tc_host_override = "127.0.0.1"
config.connection_mode_override = ConnectionMode.docker_host

BUSYBOX = "/bin/busybox"


def web_server(network, alias):
    """Both servers publish a port and only listen on IPv4, like most databases in tests."""
    script = f"{BUSYBOX} httpd -p 0.0.0.0:80 -h /www && echo listening && exec {BUSYBOX} sleep 1000"
    return (
        DockerContainer("busybox:1", command=[BUSYBOX, "sh", "-c", script], volumes=[(alias, "/www", "rw")])
        .with_network(network)
        .with_network_aliases(alias)
        .with_exposed_ports(80)
        .with_copy_into_container(alias.encode(), "/www/index.html")
        .waiting_for(LogMessageWaitStrategy("listening").with_startup_timeout(180))
    )


with Network() as network, web_server(network, "db") as db, web_server(network, "app") as app:
    with urllib.request.urlopen(f"http://127.0.0.1:{db.get_exposed_port(80)}", timeout=180) as page:
        assert page.read() == b"db"
    db.copy_into_container(b"later", "/www/more/rows")
    for path, expected in [("index.html", b"db"), ("more/rows", b"later")]:
        result = app.exec([BUSYBOX, "wget", "-qO", "/fetched", f"http://db/{path}"])
        assert result.exit_code == 0, result
        copy = pathlib.Path("fetched")
        app.copy_from_container("/fetched", copy)
        assert copy.read_bytes() == expected

client = docker.from_env(timeout=180)
labeled = {"label": "org.testcontainers"}
assert not client.containers.list(all=True, filters=labeled)
assert not client.networks.list(filters=labeled)
print("done")
