# Alert rules for a swarm. The scrape job of the daemons must have the name `swarm`.
#
# alerts_test.yml contains a test of each rule: promtool test rules alerts_test.yml
groups:
  - name: swarm
    rules:
      - alert: SwarmDaemonDown
        expr: up{job="swarm"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The daemon at {{ $labels.instance }} does not respond
          action: Run `systemctl status swarmd` there. Its containers keep running.

      - alert: SwarmNoLeader
        expr: absent(swarm_raft_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The swarm has no leader. Services keep running, but nothing can change
          action: Start the other managers. More than half of them must run.

      - alert: SwarmManagerUnreachable
        expr: swarm_raft_unreachable_members > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} managers do not respond to the leader'
          action: Run `swarmctl doctor` on a manager. Without another manager, the swarm can lose quorum.

      - alert: SwarmNodeNotReady
        expr: swarm_node_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node at {{ $labels.instance }} has a problem
          action: Run `swarmctl info` there, which names the problem and its solution.

      - alert: SwarmNodeDown
        expr: max by (node_id, hostname) (swarm_cluster_node_ready) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.hostname }} is down or disconnected
          action: Start the machine and swarmd. If it is gone for good, run `swarmctl node rm`.

      - alert: SwarmNodeFlapping
        expr: sum by (node_id, hostname) (changes(swarm_cluster_node_ready[15m])) >= 4
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.hostname }} disconnects repeatedly
          action: See docs/howto/troubleshooting.md#flapping-node

      - alert: SwarmServiceIncomplete
        expr: max by (service) (swarm_service_running_tasks) < max by (service) (swarm_service_desired_tasks)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Service {{ $labels.service }} runs only {{ $value }} of its tasks
          action: Run `swarmctl service ps {{ $labels.service }}`, which shows the reason.

      - alert: SwarmServiceRestarting
        expr: sum by (service) (increase(swarm_service_ended_tasks_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The tasks of service {{ $labels.service }} end repeatedly
          action: Run `swarmctl service logs {{ $labels.service }}`.

      - alert: SwarmUpdatePaused
        expr: max by (service) (swarm_service_update_paused) == 1
        labels: {severity: warning}
        annotations:
          summary: The update of service {{ $labels.service }} was paused after failures
          action: See docs/howto/troubleshooting.md#stuck-update

      - alert: SwarmDiskFull
        expr: swarm_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full. The node accepts no new tasks
          action: See docs/howto/troubleshooting.md#full-disk

      - alert: SwarmDiskFillingUp
        expr: predict_linear(swarm_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day
          action: See docs/howto/troubleshooting.md#full-disk

      - alert: SwarmClockSkew
        expr: abs(swarm_time_seconds - timestamp(swarm_time_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} differs from that of Prometheus by {{ $value }} s
          action: See docs/howto/troubleshooting.md#wrong-clock

      - alert: SwarmCertificateNotRenewed
        expr: swarm_certificate_renewal_timestamp_seconds > 0 and swarm_certificate_renewal_timestamp_seconds < time()
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} was not renewed and will expire
          action: Run `swarmctl doctor` there. The node must reach a manager, and its clock must be correct.

      - alert: SwarmNetworkExhausted
        expr: min by (network) (swarm_network_free_addresses) < 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Network {{ $labels.network }} has only {{ $value }} free addresses
          action: See docs/howto/troubleshooting.md#address-conflict for moving services to a larger network.

      - alert: SwarmNetworkChangesFail
        expr: increase(swarm_network_failed_changes_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The kernel of {{ $labels.instance }} rejects changes of container networks
          action: Run `swarmctl network verify` on a manager.

      - alert: SwarmLoopRestarted
        expr: increase(swarm_loop_restarts_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: The loop "{{ $labels.loop }}" of the leader panicked and was restarted
          action: Report this bug with the file that `swarmctl debug bundle` writes.

      - alert: SwarmCommitsSlow
        expr: rate(swarm_raft_commit_seconds_total[5m]) / rate(swarm_raft_commits_total[5m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Changes need {{ $value }} s to be committed
          action: The disks of the managers or the network between them are too slow. See docs/howto/sizing.md

      - alert: SwarmProxyDown
        expr: swarm_proxy_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The proxy of {{ $labels.instance }} cannot serve routes
          action: Run `swarmctl doctor` on a manager.

      - alert: SwarmRouteErrors
        expr: >-
          sum by (route) (rate(swarm_route_requests_total{side="stable",status="5xx"}[5m]))
          / sum by (route) (rate(swarm_route_requests_total{side="stable"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 5 % of the requests to {{ $labels.route }} fail
          action: Run `swarmctl route ls`, and read the logs of its service.

      - alert: SwarmRouteCertificateLate
        expr: max by (host) (swarm_route_certificate_renewal_timestamp_seconds) < time()
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.host }} is missing or expires soon
          action: Run `swarmctl route ls` for the reason.

      - alert: SwarmBackupLate
        expr: max by (name) (swarm_backup_late) == 1
        labels: {severity: critical}
        annotations:
          summary: The backup of {{ $labels.name }} is late
          action: Run `swarmctl backup ls` for the reason.

      - alert: SwarmBackupUnrestorable
        expr: max by (name) (swarm_backup_unrestorable) == 1
        labels: {severity: critical}
        annotations:
          summary: The backup of {{ $labels.name }} may not be restorable
          action: Run `swarmctl doctor` for the reason.
