"""Replaces a container of the image busybox:1 from its inspection, as Watchtower and Portainer do."""

import json

import docker
from docker.types import Mount, Ulimit

# Docker chooses these anew for each container.
CHOSEN = {"Created", "EndpointID", "GraphDriver", "MacAddress", "SandboxID", "SandboxKey", "State"}
CHOSEN |= {"HostnamePath", "HostsPath", "LogPath", "ResolvConfPath"}


def facts(value, path=""):
    if isinstance(value, dict):
        kept = [(name, part) for name, part in value.items() if name not in CHOSEN]
        return {fact for name, part in kept for fact in facts(part, f"{path}.{name}")}
    if isinstance(value, list):
        # The order of mounts is random in Docker.
        return {fact for part in value for fact in facts(part, f"{path}[]")}
    return {f"{path}: {json.dumps(value)}"}


def comparable(inspection):
    text, own = json.dumps(inspection), inspection["Id"]
    return facts(json.loads(text.replace(own, "ID").replace(own[:12], "ID")))


api = docker.from_env(timeout=180).api
api.create_network("front", ipam={"Config": [{"Subnet": "172.30.0.0/24"}]})
host = api.create_host_config(
    binds=["data:/data:rw", "/usr:/host:ro,rprivate"],
    mounts=[Mount("/other", "other"), Mount("/cache", None, "tmpfs", tmpfs_size="1m")],
    tmpfs={"/run": "size=1m,exec"},
    cap_add=["NET_ADMIN"],
    security_opt=["no-new-privileges:true"],
    mem_limit="64m",
    cpu_period=50000,
    cpu_quota=25000,
    ulimits=[Ulimit(name="nofile", soft=512, hard=1024)],
    extra_hosts={"far": "192.0.2.9"},
    port_bindings={80: ("127.0.0.1", 8080)},
    restart_policy={"Name": "on-failure", "MaximumRetryCount": 2},
    network_mode="front",
)
endpoint = api.create_endpoint_config(aliases=["www"], ipv4_address="172.30.0.9")
api.create_container(
    "busybox:1",
    name="web",
    hostname="shop",
    domainname="example.test",
    environment={"A": "1"},
    labels={"team": "web"},
    ports=[80],
    healthcheck={"test": ["CMD", "/bin/busybox", "true"], "interval": 10**10},
    stop_timeout=1,
    host_config=host,
    networking_config=api.create_networking_config({"front": endpoint}),
)
api.start("web")
old = api.inspect_container("web")

api.remove_container("web", force=True)
networks = {"EndpointsConfig": old["NetworkSettings"]["Networks"]}
request = {**old["Config"], "HostConfig": old["HostConfig"], "NetworkingConfig": networks}
api.create_container_from_config(request, name="web")
api.start("web")
new = api.inspect_container("web")

assert new["Id"] != old["Id"] and new["State"]["Running"]
assert '.NetworkSettings.Networks.front.DNSNames[]: "www"' in comparable(new)
assert comparable(new) == comparable(old), sorted(comparable(new) ^ comparable(old))
print("done")
