# A node of a swarm in Lima. `deploy/lima/swarm.sh` creates several of them.
minimumLimaVersion: "1.0.0"
images:
  - location: https://cloud.debian.org/images/cloud/trixie/latest/debian-13-genericcloud-amd64.qcow2
    arch: x86_64
  - location: https://cloud.debian.org/images/cloud/trixie/latest/debian-13-genericcloud-arm64.qcow2
    arch: aarch64
cpus: 1
memory: 1GiB
disk: 20GiB
# The machines reach each other on this network, without root on the host.
networks:
  - lima: user-v2
mounts: []
containerd:
  system: false
  user: false
# All machines listen on the same ports, of which the host can forward only one. `swarm.sh forward`
# forwards those of the first manager.
portForwards:
  - guestIP: 0.0.0.0
    guestIPMustBeZero: false
    proto: any
    ignore: true
