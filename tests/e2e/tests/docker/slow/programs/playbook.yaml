# Settings that have several forms, of which Ansible only accepts its own.
- hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - community.docker.docker_volume: {name: data, labels: {team: web}}
    - community.docker.docker_network:
        name: front
        ipam_config: [{subnet: 172.30.0.0/24}]
    - community.docker.docker_network:
        name: back
        driver: overlay
        driver_options: {encrypted: "true"}
    - community.docker.docker_container:
        name: files
        image: busybox:1
        command: [/bin/busybox, sleep, "1000"]
        volumes: ["data:/data", "/usr:/host:ro,rprivate"]
        mounts:
          - {type: volume, source: other, target: /other}
          - {type: tmpfs, target: /cache, tmpfs_size: 1M}
        tmpfs: ["/run:size=1m,exec"]
        capabilities: [NET_ADMIN]
        security_opts: ["no-new-privileges:true"]
        cpu_period: 50000
        cpu_quota: 25000
        stop_timeout: 1
    - community.docker.docker_container:
        name: web
        image: busybox:1
        command: [/bin/busybox, sleep, "1000"]
        domainname: example.test
        published_ports: ["8080:80"]
        networks: [{name: front, aliases: [www], ipv4_address: 172.30.0.9}]
        healthcheck: {test: [CMD, /bin/busybox, "true"], interval: 10s}
        stop_timeout: 1
    - community.docker.docker_swarm_service:
        name: jobs
        image: busybox:1
        command: [/bin/busybox, sleep, "1000"]
        replicas: 0
        cap_add: [NET_ADMIN]
        healthcheck: {test: [CMD, /bin/busybox, "true"], interval: 10s}
        mounts: [{type: bind, source: /usr, target: /host, propagation: rprivate}]
        publish: [{target_port: 80}]
        update_config: {parallelism: 2, max_failure_ratio: 0.1}
