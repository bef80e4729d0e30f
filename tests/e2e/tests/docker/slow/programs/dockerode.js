// Uses a swarm with the image busybox:1 through dockerode.

const assert = require("node:assert/strict");
const { setTimeout } = require("node:timers/promises");
const Docker = require("dockerode");

const docker = new Docker({ socketPath: process.env.DOCKER_HOST.replace("unix://", "") });

async function until(condition) {
  const end = Date.now() + 180_000;
  while (!(await condition())) {
    assert(Date.now() < end, "timed out");
    await setTimeout(100);
  }
}

async function services() {
  assert.equal((await docker.listNodes())[0].ManagerStatus.Leader, true);
  const config = await docker.createConfig({ Name: "site", Data: btoa("shown") });
  assert.equal((await config.inspect()).Spec.Data, btoa("shown"));
  const service = await docker.createService({
    Name: "web",
    TaskTemplate: { ContainerSpec: { Image: "busybox:1", StopGracePeriod: 1000 } },
  });
  const { Spec, Version } = await service.inspect();
  await service.update({ ...Spec, Mode: { Replicated: { Replicas: 2 } }, version: Version.Index });
  await until(async () => {
    const tasks = await docker.listTasks({ filters: { service: ["web"] } });
    return tasks.filter((task) => task.Status.State === "running").length === 2;
  });
  await service.remove();
  await assert.rejects(service.inspect(), { statusCode: 404 });
  await config.remove();
}

services().then(() => console.log("done"));
