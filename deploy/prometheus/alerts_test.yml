# A test of each rule in alerts.yml: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: SwarmDaemonDown
    interval: 1m
    input_series:
      - {series: 'up{job="swarm", instance="n1"}', values: '0x5'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmDaemonDown"}', value: 1}]
  - name: SwarmNoLeader
    interval: 1m
    input_series:
      - {series: 'swarm_raft_is_leader{instance="n1"}', values: '0x5'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmNoLeader"}', value: 1}]
  - name: SwarmManagerUnreachable
    interval: 1m
    input_series:
      - {series: 'swarm_raft_unreachable_members{instance="n1"}', values: '1x5'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmManagerUnreachable"}', value: 1}]
  - name: SwarmNodeNotReady
    interval: 1m
    input_series:
      - {series: 'swarm_node_ready{instance="n1"}', values: '0x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SwarmNodeNotReady"}', value: 1}]
  - name: SwarmNodeDown
    interval: 1m
    input_series:
      - {series: 'swarm_cluster_node_ready{node_id="a", hostname="n1"}', values: '0x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SwarmNodeDown"}', value: 1}]
  - name: SwarmNodeFlapping
    interval: 1m
    input_series:
      - {series: 'swarm_cluster_node_ready{node_id="a", hostname="n1"}', values: '1 0 1 0 1 1 1'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SwarmNodeFlapping"}', value: 1}]
  - name: SwarmServiceIncomplete
    interval: 1m
    input_series:
      - {series: 'swarm_service_running_tasks{service="web"}', values: '1x20'}
      - {series: 'swarm_service_desired_tasks{service="web"}', values: '3x20'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SwarmServiceIncomplete"}', value: 1}]
  - name: SwarmServiceRestarting
    interval: 1m
    input_series:
      - {series: 'swarm_service_ended_tasks_total{service="web", state="failed"}', values: '0+1x20'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="SwarmServiceRestarting"}', value: 1}]
  - name: SwarmUpdatePaused
    interval: 1m
    input_series:
      - {series: 'swarm_service_update_paused{service="web"}', values: '1x5'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="SwarmUpdatePaused"}', value: 1}]
  - name: SwarmDiskFull
    interval: 1m
    input_series:
      - {series: 'swarm_disk_full{instance="n1"}', values: '1x5'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="SwarmDiskFull"}', value: 1}]
  - name: SwarmDiskFillingUp
    interval: 1m
    input_series:
      - {series: 'swarm_disk_free_bytes{instance="n1"}', values: '1000000-1000x500'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 400m
        exp_samples: [{labels: '{alertname="SwarmDiskFillingUp"}', value: 1}]
  - name: SwarmClockSkew
    interval: 1m
    input_series:
      - {series: 'swarm_time_seconds{instance="n1"}', values: '100+60x20'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="SwarmClockSkew"}', value: 1}]
  - name: SwarmCertificateNotRenewed
    interval: 1m
    input_series:
      - {series: 'swarm_certificate_renewal_timestamp_seconds{instance="n1"}', values: '60x100'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="SwarmCertificateNotRenewed"}', value: 1}]
  - name: SwarmNetworkExhausted
    interval: 1m
    input_series:
      - {series: 'swarm_network_free_addresses{network="web"}', values: '3x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="SwarmNetworkExhausted"}', value: 1}]
  - name: SwarmNetworkChangesFail
    interval: 1m
    input_series:
      - {series: 'swarm_network_failed_changes_total{instance="n1"}', values: '0+1x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SwarmNetworkChangesFail"}', value: 1}]
  - name: SwarmLoopRestarted
    interval: 1m
    input_series:
      - {series: 'swarm_loop_restarts_total{loop="reaper"}', values: '0 0 1 1 1 1'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{alertname="SwarmLoopRestarted"}', value: 1}]
  - name: SwarmCommitsSlow
    interval: 1m
    input_series:
      - {series: 'swarm_raft_commit_seconds_total{instance="n1"}', values: '0+60x20'}
      - {series: 'swarm_raft_commits_total{instance="n1"}', values: '0+60x20'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="SwarmCommitsSlow"}', value: 1}]
  - name: SwarmProxyDown
    interval: 1m
    input_series:
      - {series: 'swarm_proxy_up{instance="n1"}', values: '0x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmProxyDown"}', value: 1}]
  - name: SwarmRouteErrors
    interval: 1m
    input_series:
      - {series: 'swarm_route_requests_total{route="a",side="stable",status="5xx"}', values: '0+10x20'}
      - {series: 'swarm_route_requests_total{route="a",side="stable",status="2xx"}', values: '0+90x20'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="SwarmRouteErrors"}', value: 1}]
  - name: SwarmRouteCertificateLate
    interval: 1m
    input_series:
      - {series: 'swarm_route_certificate_renewal_timestamp_seconds{host="a"}', values: '60x90'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="SwarmRouteCertificateLate"}', value: 1}]
  - name: SwarmBackupLate
    interval: 1m
    input_series:
      - {series: 'swarm_backup_late{name="db.1"}', values: '1x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmBackupLate"}', value: 1}]
  - name: SwarmBackupUnrestorable
    interval: 1m
    input_series:
      - {series: 'swarm_backup_unrestorable{name="db.1"}', values: '1x9'}
      - {series: 'swarm_raft_is_leader{instance="n0"}', values: '1x500'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{alertname="SwarmBackupUnrestorable"}', value: 1}]
