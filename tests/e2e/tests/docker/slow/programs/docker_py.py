"""Uses a swarm with the image busybox:1 through docker-py."""

import time

import docker
from docker.types import EndpointSpec, Resources, RestartPolicy, SecretReference, ServiceMode

SH = ["/bin/busybox", "sh", "-c"]


def until(condition):
    end = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.1)


def refused(call, status, words):
    try:
        call()
    except docker.errors.APIError as error:
        assert error.status_code == status and words in error.explanation, error
    else:
        raise AssertionError(f"expected {status} {words}")


def services(client):
    assert client.swarm.attrs["JoinTokens"]["Worker"].startswith("SWMTKN")
    client.swarm.update(task_history_retention_limit=3, rotate_worker_token=True)
    client.swarm.reload()
    assert client.swarm.attrs["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] == 3
    [node] = client.nodes.list(filters={"role": "manager"})
    node.update({**node.attrs["Spec"], "Labels": {"zone": "a"}})
    refused(lambda: node.update(node.attrs["Spec"]), 500, "update out of sequence")

    network = client.networks.create("front", driver="overlay")
    secret = client.secrets.create(name="word", data=b"hidden\n")
    service = client.services.create(
        "busybox:1",
        SH + ["cat /run/secrets/word; sleep 1000"],
        name="web",
        networks=["front"],
        secrets=[SecretReference(secret.id, "word")],
        constraints=["node.labels.zone==a"],
        mode=ServiceMode("replicated", 1),
        endpoint_spec=EndpointSpec(ports={8000: 80}),
        resources=Resources(mem_limit=64 << 20),
        restart_policy=RestartPolicy("any"),
        stop_grace_period=1000,
    )
    until(lambda: [task["Status"]["State"] for task in service.tasks()] == ["running"])
    until(lambda: b"".join(service.logs(stdout=True)) == b"hidden\n")
    service.reload()
    service.scale(2)
    until(lambda: [task["Status"]["State"] for task in service.tasks()] == ["running"] * 2)
    assert [it.name for it in client.services.list(filters={"name": "web"})] == ["web"]
    service.remove()
    refused(service.reload, 404, "not found")
    network.remove()
    secret.remove()


client = docker.from_env(timeout=180)
assert client.ping()
services(client)
print("done")
