# Tests of the alerts in varve.rules.yaml. Run them with .ci/rules, or with: promtool test rules varve.rules.test.yaml
#
# No alert fires in the first two tests: a healthy cluster, and the restart of a node. Then there is one test for each alert. It checks
# that the alert is silent without the problem and before its delay, and then fires with the right labels. Prometheus reports active
# alerts as the series ALERTS. The last test checks the texts of some alerts. Alerts that use a recording rule have one more minute,
# because the order in which groups of rules are evaluated is not defined.

rule_files:
  - varve.rules.yaml
evaluation_interval: 1m

tests:
  - name: a healthy cluster
    interval: 5m
    input_series:
      - series: up{job="varve", instance="a"}
        values: 1x150
      - series: up{job="varve", instance="b"}
        values: 1x150
      - series: up{job="varve", instance="c"}
        values: 1x150
      - series: varve_build_info{job="varve", instance="a", version="0.1.0", revision="1"}
        values: 1x150
      - series: varve_build_info{job="varve", instance="b", version="0.1.0", revision="1"}
        values: 1x150
      - series: process_uptime_seconds{job="varve", instance="a"}
        values: 0+300x150
      - series: varve_health{job="varve", instance="a", check="serving"}
        values: 1x150
      - series: varve_health{job="varve", instance="a", check="disk"}
        values: 1x150
      - series: varve_gossip_members{job="varve", instance="a", state="alive"}
        values: 3x150
      - series: varve_gossip_members{job="varve", instance="a", state="failed"}
        values: "0x150"
      - series: varve_raft_groups{job="varve", instance="a", group="controller"}
        values: 1x150
      - series: varve_raft_has_leader{job="varve", instance="a", group="controller"}
        values: 1x150
      - series: varve_raft_groups{job="varve", instance="a", group="partitions"}
        values: 20x150
      - series: varve_raft_has_leader{job="varve", instance="a", group="partitions"}
        values: 20x150
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="controller"}
        values: 1x150
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="partitions"}
        values: 20x150
      - series: varve_partitions_leaderless{job="varve", instance="a"}
        values: "0x150"
      - series: varve_partitions_under_replicated{job="varve", instance="a"}
        values: "0x150"
      - series: varve_replicas_damaged{job="varve", instance="a"}
        values: "0x150"
      - series: varve_raft_proposals_failed_total{job="varve", instance="a"}
        values: "0x150"
      - series: varve_replica_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", follower="2"}
        values: "0x150"
      - series: varve_stream_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", stream="7"}
        values: 2x150
      - series: varve_group_lag_duration_seconds{job="varve", instance="a", consumer_group="billing", topic="events"}
        values: 2x150
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="0.0032"}
        values: 0+3000x150
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="+Inf"}
        values: 0+3000x150
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="a", le="0.0064"}
        values: 0+3000x150
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="a", le="+Inf"}
        values: 0+3000x150
      - series: varve_errors_total{job="varve", instance="a", rpc_method="varve.v1.LogService/Produce", reason="NO_LEADER"}
        values: "0x150"
      - series: varve_errors_total{job="varve", instance="a", rpc_method="varve.v1.LogService/Consume", reason="TOPIC_NOT_FOUND"}
        values: 0+3000x150
      - series: rpc_server_call_duration_seconds_count{job="varve", instance="a", rpc_method="varve.v1.LogService/Produce", rpc_response_status_code="OK"}
        values: 0+3000x150
      - series: varve_produce_batches_total{job="varve", instance="a"}
        values: 0+3000x150
      # The disk fills for six hours. Then retention deletes old records.
      - series: varve_disk_available_bytes{job="varve", instance="a"}
        values: 400e9-0.5e9x71 400e9-0.5e9x71 400e9-0.5e9x5
      - series: varve_disk_size_bytes{job="varve", instance="a"}
        values: 1000e9x150
      - series: varve_disk_full{job="varve", instance="a"}
        values: "0x150"
      - series: process_memory_usage_bytes{job="varve", instance="a"}
        values: 300e6x150
      - series: varve_memory_limit_bytes{job="varve", instance="a"}
        values: 1000e6x150
      - series: process_open_fds{job="varve", instance="a"}
        values: 300x150
      - series: varve_files_limit{job="varve", instance="a"}
        values: 65536x150
      - series: varve_connections_open{job="varve", instance="a", protocol="grpc"}
        values: 100x150
      - series: varve_connections_limit{job="varve", instance="a"}
        values: 10000x150
      - series: varve_produce_in_flight_bytes{job="varve", instance="a"}
        values: 1e6x150
      - series: varve_produce_in_flight_limit_bytes{job="varve", instance="a"}
        values: 256e6x150
      - series: varve_topics_unlisted{job="varve", instance="a"}
        values: "0x150"
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="server"}
        values: 31536000x150
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="crl"}
        values: 2592000x150
      - series: varve_authorization_decisions_total{job="varve", instance="a", decision="deny", action="produce"}
        values: 0+3x150
      - series: varve_authorization_decisions_total{job="varve", instance="a", decision="allow", action="produce"}
        values: 0+3000x150
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[13h]))
        eval_time: 12h30m
        exp_samples: []
      # The series exist. Otherwise the check above would pass without data.
      - expr: cluster:varve_faults:ratio_rate5m
        eval_time: 12h30m
        exp_samples:
          - labels: cluster:varve_faults:ratio_rate5m{job="varve"}
            value: 0

  # A node is restarted, as in an upgrade. Alerts may become pending, but none fires.
  - name: a restart of a node
    interval: 1m
    input_series:
      - series: up{job="varve", instance="a"}
        values: 1x40
      - series: up{job="varve", instance="b"}
        values: 1x10 0x2 1x27
      - series: up{job="varve", instance="c"}
        values: 1x40
      - series: process_uptime_seconds{job="varve", instance="b"}
        values: 6000+60x10 _x3 0+60x26
      - series: varve_health{job="varve", instance="b", check="serving"}
        values: 1x10 _x3 0 1x25
      - series: varve_gossip_members{job="varve", instance="a", state="failed"}
        values: 0x10 1x2 0x27
      - series: varve_raft_groups{job="varve", instance="a", group="controller"}
        values: 1x40
      - series: varve_raft_has_leader{job="varve", instance="a", group="controller"}
        values: 1x10 0 1x28
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="controller"}
        values: 1x10 2x29
      - series: varve_raft_groups{job="varve", instance="a", group="partitions"}
        values: 20x40
      - series: varve_raft_has_leader{job="varve", instance="a", group="partitions"}
        values: 20x10 13 20x28
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="partitions"}
        values: 20x10 40x3 60x25
      - series: varve_partitions_leaderless{job="varve", instance="a"}
        values: 0x10 7 0x28
      - series: varve_partitions_under_replicated{job="varve", instance="a"}
        values: 0x10 20x3 0x25
      - series: varve_raft_proposals_failed_total{job="varve", instance="a"}
        values: 0x10 12x29
      - series: varve_replica_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", follower="2"}
        values: 0x10 60 120 140 0x26
      - series: varve_errors_total{job="varve", instance="a", rpc_method="varve.v1.LogService/Produce", reason="NO_LEADER"}
        values: 0x10 20x29
      - series: rpc_server_call_duration_seconds_count{job="varve", instance="a", rpc_method="varve.v1.LogService/Produce", rpc_response_status_code="OK"}
        values: 0+600x40
      - series: varve_produce_batches_total{job="varve", instance="a"}
        values: 0+600x40
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 40m
        exp_samples: []
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="pending"}[1h]))
        eval_time: 40m
        exp_samples:
          - labels: '{alertname="VarveNodeDown"}'
            value: 1
          - labels: '{alertname="VarveNotHealthy"}'
            value: 1
          - labels: '{alertname="VarveGossipMembersFailed"}'
            value: 1
          - labels: '{alertname="VarveControllerLeaderless"}'
            value: 1
          - labels: '{alertname="VarvePartitionsLeaderless"}'
            value: 1
          - labels: '{alertname="VarveNodeWithoutLeader"}'
            value: 1
          - labels: '{alertname="VarveUnderReplicated"}'
            value: 1
          - labels: '{alertname="VarveFollowerLags"}'
            value: 1

  - name: VarveAbsent
    interval: 1m
    input_series:
      - series: up{job="varve", instance="a"}
        values: 1x9 _x20
    alert_rule_test:
      - eval_time: 9m
        alertname: VarveAbsent
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveAbsent", alertstate="firing"}
        eval_time: 18m
        exp_samples: []
      - expr: ALERTS{alertname="VarveAbsent", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: ALERTS{alertname="VarveAbsent", alertstate="firing", severity="critical"}
            value: 1

  - name: VarveMajorityDown
    interval: 1m
    input_series:
      - series: up{job="varve", cluster="one", instance="a"}
        values: 1x30
      - series: up{job="varve", cluster="one", instance="b"}
        values: 1x5 0x25
      - series: up{job="varve", cluster="one", instance="c"}
        values: 1x10 0x20
      # Another cluster in the same Prometheus, with one of three nodes down.
      - series: up{job="varve", cluster="two", instance="a"}
        values: "0x30"
      - series: up{job="varve", cluster="two", instance="b"}
        values: 1x30
      - series: up{job="varve", cluster="two", instance="c"}
        values: 1x30
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveMajorityDown
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveMajorityDown", alertstate="firing"}
        eval_time: 11m
        exp_samples: []
      - expr: ALERTS{alertname="VarveMajorityDown", alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: ALERTS{alertname="VarveMajorityDown", alertstate="firing", job="varve", cluster="one", severity="critical"}
            value: 1

  - name: VarveMajorityNotReady
    interval: 1m
    input_series:
      - series: up{job="varve", instance="a"}
        values: 1x30
      - series: up{job="varve", instance="b"}
        values: 1x30
      - series: up{job="varve", instance="c"}
        values: 1x30
      # a waits for the controller, b catches up after its start, and c has a full disk, which does not make it unready.
      - series: varve_health{job="varve", instance="a", check="started"}
        values: 1x5 0x25
      - series: varve_health{job="varve", instance="a", check="serving"}
        values: 1x30
      - series: varve_health{job="varve", instance="b", check="started"}
        values: 1x30
      - series: varve_health{job="varve", instance="b", check="current"}
        values: 1x10 0x20
      - series: varve_health{job="varve", instance="c", check="disk"}
        values: "0x30"
      - series: varve_health{job="varve", instance="c", check="started"}
        values: 1x30
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveMajorityNotReady
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveMajorityNotReady", alertstate="firing"}
        eval_time: 13m
        exp_samples: []
      - expr: ALERTS{alertname="VarveMajorityNotReady", alertstate="firing"}
        eval_time: 14m
        exp_samples:
          - labels: ALERTS{alertname="VarveMajorityNotReady", alertstate="firing", job="varve", severity="critical"}
            value: 1

  - name: VarveNodeDown
    interval: 1m
    input_series:
      - series: up{job="logs/varve-nodes", namespace="logs", pod="varve-0", instance="10.0.0.1:8402"}
        values: 1x5 0x30
      - series: up{job="other", instance="a"}
        values: "0x35"
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveNodeDown
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveNodeDown", alertstate="firing"}
        eval_time: 8m
        exp_samples: []
      - expr: ALERTS{alertname="VarveNodeDown", alertstate="firing"}
        eval_time: 9m
        exp_samples:
          - labels: ALERTS{alertname="VarveNodeDown", alertstate="firing", job="logs/varve-nodes", namespace="logs", pod="varve-0", instance="10.0.0.1:8402", severity="warning"}
            value: 1

  - name: VarveNotHealthy
    interval: 1m
    input_series:
      - series: varve_health{job="varve", instance="a", check="serving"}
        values: 1x5 0x30
      - series: varve_health{job="varve", instance="a", check="disk"}
        values: 1x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveNotHealthy
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveNotHealthy", alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertname="VarveNotHealthy", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="VarveNotHealthy", alertstate="firing", job="varve", instance="a", check="serving", severity="warning"}
            value: 1

  - name: VarveRestartsOften
    interval: 1m
    input_series:
      - series: process_uptime_seconds{job="varve", instance="a"}
        values: 0+60x9 0+60x9 0+60x9 0+60x9 0+60x9
      # Two rolling restarts.
      - series: process_uptime_seconds{job="varve", instance="b"}
        values: 0+60x20 0+60x19 0+60x10
    alert_rule_test:
      - eval_time: 39m
        alertname: VarveRestartsOften
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveRestartsOften", alertstate="firing"}
        eval_time: 42m
        exp_samples:
          - labels: ALERTS{alertname="VarveRestartsOften", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveGossipMembersFailed
    interval: 1m
    input_series:
      - series: varve_gossip_members{job="varve", instance="a", state="failed"}
        values: 0x5 1x30
      - series: varve_gossip_members{job="varve", instance="a", state="left"}
        values: 1x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveGossipMembersFailed
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveGossipMembersFailed", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveGossipMembersFailed", alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: ALERTS{alertname="VarveGossipMembersFailed", alertstate="firing", job="varve", severity="warning"}
            value: 1

  - name: VarveVersionsDiffer
    interval: 5m
    input_series:
      - series: varve_build_info{job="varve", instance="a", version="0.1.0", revision="1"}
        values: 1x50
      - series: varve_build_info{job="varve", instance="b", version="0.1.0", revision="1"}
        values: 1x2 _x48
      - series: varve_build_info{job="varve", instance="b", version="0.2.0", revision="2"}
        values: _x3 1x47
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveVersionsDiffer
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveVersionsDiffer", alertstate="firing"}
        eval_time: 2h
        exp_samples: []
      - expr: ALERTS{alertname="VarveVersionsDiffer", alertstate="firing"}
        eval_time: 2h30m
        exp_samples:
          - labels: ALERTS{alertname="VarveVersionsDiffer", alertstate="firing", job="varve", severity="info"}
            value: 1

  - name: VarveControllerLeaderless
    interval: 1m
    input_series:
      - series: varve_raft_groups{job="varve", cluster="one", instance="a", group="controller"}
        values: 1x30
      - series: varve_raft_groups{job="varve", cluster="one", instance="b", group="controller"}
        values: 1x30
      - series: varve_raft_has_leader{job="varve", cluster="one", instance="a", group="controller"}
        values: 1x5 0x25
      - series: varve_raft_has_leader{job="varve", cluster="one", instance="b", group="controller"}
        values: 1x10 0x20
      # Nodes that have not joined a cluster yet.
      - series: varve_raft_groups{job="varve", cluster="two", instance="a", group="controller"}
        values: "0x30"
      - series: varve_raft_has_leader{job="varve", cluster="two", instance="a", group="controller"}
        values: "0x30"
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveControllerLeaderless
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveControllerLeaderless", alertstate="firing"}
        eval_time: 11m
        exp_samples: []
      - expr: ALERTS{alertname="VarveControllerLeaderless", alertstate="firing"}
        eval_time: 12m
        exp_samples:
          - labels: ALERTS{alertname="VarveControllerLeaderless", alertstate="firing", job="varve", cluster="one", severity="critical"}
            value: 1

  - name: VarvePartitionsLeaderless
    interval: 1m
    input_series:
      - series: varve_partitions_leaderless{job="varve", instance="a"}
        values: 0x5 4x30
      - series: varve_partitions_leaderless{job="varve", instance="b"}
        values: "0x35"
    alert_rule_test:
      - eval_time: 5m
        alertname: VarvePartitionsLeaderless
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarvePartitionsLeaderless", alertstate="firing"}
        eval_time: 6m
        exp_samples: []
      - expr: ALERTS{alertname="VarvePartitionsLeaderless", alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: ALERTS{alertname="VarvePartitionsLeaderless", alertstate="firing", job="varve", severity="critical"}
            value: 1

  - name: VarveNodeWithoutLeader
    interval: 1m
    input_series:
      - series: varve_raft_groups{job="varve", instance="a", group="controller"}
        values: 1x30
      - series: varve_raft_has_leader{job="varve", instance="a", group="controller"}
        values: 1x30
      - series: varve_raft_groups{job="varve", instance="a", group="partitions"}
        values: 20x30
      - series: varve_raft_has_leader{job="varve", instance="a", group="partitions"}
        values: 20x5 17x25
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveNodeWithoutLeader
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveNodeWithoutLeader", alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertname="VarveNodeWithoutLeader", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="VarveNodeWithoutLeader", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveManyLeaderChanges
    interval: 1m
    input_series:
      - series: varve_raft_groups{job="varve", instance="a", group="controller"}
        values: 1x60
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="controller"}
        values: 0x10 1+1x50
      # A hundred partitions whose leaders move to another node and back, as in a restart.
      - series: varve_raft_groups{job="varve", instance="a", group="partitions"}
        values: 100x60
      - series: varve_raft_leader_changes_seen_total{job="varve", instance="a", group="partitions"}
        values: 0x10 100x1 200x48
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveManyLeaderChanges
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveManyLeaderChanges", alertstate="firing"}
        eval_time: 20m
        exp_samples: []
      - expr: ALERTS{alertname="VarveManyLeaderChanges", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: ALERTS{alertname="VarveManyLeaderChanges", alertstate="firing", job="varve", group="controller", severity="warning"}
            value: 1

  - name: VarveProposalsFailed
    interval: 1m
    input_series:
      - series: varve_raft_proposals_failed_total{job="varve", cluster="one", instance="a"}
        values: 0x5 0+60x40
      # Proposals that were in flight when a leader failed.
      - series: varve_raft_proposals_failed_total{job="varve", cluster="two", instance="a"}
        values: 0x5 500x40
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveProposalsFailed
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveProposalsFailed", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveProposalsFailed", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: ALERTS{alertname="VarveProposalsFailed", alertstate="firing", job="varve", cluster="one", severity="warning"}
            value: 1

  - name: VarveUnderReplicated
    interval: 1m
    input_series:
      - series: varve_partitions_under_replicated{job="varve", instance="a"}
        values: 0x5 3x30
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveUnderReplicated
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveUnderReplicated", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveUnderReplicated", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveUnderReplicated", alertstate="firing", job="varve", severity="warning"}
            value: 1

  - name: VarveFollowerLags
    interval: 1m
    input_series:
      # Different partitions lag most, but the alert is for the node.
      - series: varve_replica_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", follower="2"}
        values: 1x5 60x3 _x22
      - series: varve_replica_lag_duration_seconds{job="varve", instance="b", topic="events", partition="1", follower="2"}
        values: 1x8 90x22
      - series: varve_replica_lag_duration_seconds{job="varve", instance="b", topic="events", partition="1", follower="3"}
        values: 1x30
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveFollowerLags
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveFollowerLags", alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertname="VarveFollowerLags", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="VarveFollowerLags", alertstate="firing", job="varve", follower="2", severity="warning"}
            value: 1

  - name: VarveReplicasDamaged
    interval: 1m
    input_series:
      - series: varve_replicas_damaged{job="varve", instance="a"}
        values: 0x5 1x30
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveReplicasDamaged
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveReplicasDamaged", alertstate="firing"}
        eval_time: 6m
        exp_samples: []
      - expr: ALERTS{alertname="VarveReplicasDamaged", alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: ALERTS{alertname="VarveReplicasDamaged", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveArchiveFilesMissing
    interval: 1m
    input_series:
      - series: varve_archive_files_missing{job="varve", instance="a"}
        values: 0x5 1x60
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveArchiveFilesMissing
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveArchiveFilesMissing", alertstate="firing"}
        eval_time: 35m
        exp_samples: []
      - expr: ALERTS{alertname="VarveArchiveFilesMissing", alertstate="firing"}
        eval_time: 36m
        exp_samples:
          - labels: ALERTS{alertname="VarveArchiveFilesMissing", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveCompactionFails
    interval: 1m
    input_series:
      - series: varve_compaction_passes_total{job="varve", instance="a", result="failed"}
        values: 0x5 1+1x60
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveCompactionFails
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveCompactionFails", alertstate="firing"}
        eval_time: 35m
        exp_samples: []
      - expr: ALERTS{alertname="VarveCompactionFails", alertstate="firing"}
        eval_time: 36m
        exp_samples:
          - labels: ALERTS{alertname="VarveCompactionFails", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveCompactionBehind
    interval: 1m
    input_series:
      - series: varve_compaction_active{job="varve", instance="a"}
        values: 0x40 1x200
    alert_rule_test:
      - eval_time: 40m
        alertname: VarveCompactionBehind
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveCompactionBehind", alertstate="firing"}
        eval_time: 180m
        exp_samples: []
      - expr: ALERTS{alertname="VarveCompactionBehind", alertstate="firing"}
        eval_time: 195m
        exp_samples:
          - labels: ALERTS{alertname="VarveCompactionBehind", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveBackupOld
    interval: 5m
    input_series:
      # The last backup began after one hour. The server b has not learned of it.
      - series: varve_backup_last_start_seconds{job="varve", instance="a"}
        values: 0x12 3600x330
      - series: varve_backup_last_start_seconds{job="varve", instance="b"}
        values: 0x342
    alert_rule_test:
      - eval_time: 27h
        alertname: VarveBackupOld
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveBackupOld", alertstate="firing"}
        eval_time: 27h15m
        exp_samples:
          - labels: ALERTS{alertname="VarveBackupOld", alertstate="firing", job="varve", severity="warning"}
            value: 1

  - name: VarveStoreUnreachable
    interval: 1m
    input_series:
      - series: varve_store_up{job="varve", instance="a"}
        values: 1x5 0x20
      - series: varve_store_up{job="varve", instance="b"}
        values: 1x5 0x5 1x14
    alert_rule_test:
      - eval_time: 15m
        alertname: VarveStoreUnreachable
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveStoreUnreachable", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveStoreUnreachable", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveFsyncSlow
    interval: 1m
    input_series:
      # Between 0.2 and 0.4 s: 5 % of the syncs on a, and 0.5 % on b.
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="0.1"}
        values: 0+95x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="0.2"}
        values: 0+95x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="0.4"}
        values: 0+100x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="a", le="+Inf"}
        values: 0+100x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="b", le="0.1"}
        values: 0+199x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="b", le="0.4"}
        values: 0+200x40
      - series: varve_storage_fsync_duration_seconds_bucket{job="varve", instance="b", le="+Inf"}
        values: 0+200x40
    alert_rule_test:
      - eval_time: 9m
        alertname: VarveFsyncSlow
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveFsyncSlow", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="VarveFsyncSlow", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveCommitSlow
    interval: 1m
    input_series:
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="a", le="0.4"}
        values: 0+90x40
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="a", le="0.8"}
        values: 0+100x40
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="a", le="+Inf"}
        values: 0+100x40
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="b", le="0.4"}
        values: 0+100x40
      - series: varve_commit_duration_seconds_bucket{job="varve", instance="b", le="+Inf"}
        values: 0+100x40
    alert_rule_test:
      - eval_time: 9m
        alertname: VarveCommitSlow
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveCommitSlow", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="VarveCommitSlow", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveFaultsMany
    interval: 1m
    input_series:
      - series: rpc_server_call_duration_seconds_count{job="varve", cluster="one", instance="a", rpc_method="varve.v1.LogService/Produce", rpc_response_status_code="OK"}
        values: 0+60x40
      - series: rpc_server_call_duration_seconds_count{job="varve", cluster="two", instance="a", rpc_method="varve.v1.LogService/Produce", rpc_response_status_code="OK"}
        values: 0+60x40
      - series: varve_produce_batches_total{job="varve", cluster="one", instance="a"}
        values: 0+60x40
      - series: varve_produce_batches_total{job="varve", cluster="two", instance="a"}
        values: 0+60x40
      - series: varve_errors_total{job="varve", cluster="one", instance="a", rpc_method="varve.v1.LogService/ProduceStream", reason="NO_LEADER"}
        values: 0x5 0+30x35
      # Errors caused by clients.
      - series: varve_errors_total{job="varve", cluster="two", instance="a", rpc_method="varve.v1.LogService/Produce", reason="INVALID_BATCH"}
        values: 0x5 0+30x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveFaultsMany
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveFaultsMany", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveFaultsMany", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: ALERTS{alertname="VarveFaultsMany", alertstate="firing", job="varve", cluster="one", severity="warning"}
            value: 1

  - name: VarveStreamLags
    interval: 1m
    input_series:
      - series: varve_stream_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", stream="7"}
        values: 0+60x40
      - series: varve_stream_lag_duration_seconds{job="varve", instance="a", topic="other", partition="0", stream="8"}
        values: 1x40
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveStreamLags
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveStreamLags", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveStreamLags", alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: ALERTS{alertname="VarveStreamLags", alertstate="firing", job="varve", topic="events", severity="warning"}
            value: 1

  - name: VarveGroupLags
    interval: 1m
    input_series:
      # Continues to commit, but too slowly. Later the coordinator of the group changes.
      - series: varve_group_lag_duration_seconds{job="varve", instance="a", consumer_group="billing", topic="orders"}
        values: 0+60x12 _x30
      - series: varve_group_lag_duration_seconds{job="varve", instance="b", consumer_group="billing", topic="orders"}
        values: _x13 780+60x29
      - series: varve_group_lag_duration_seconds{job="varve", instance="a", consumer_group="audit", topic="orders"}
        values: 2x42
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveGroupLags
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveGroupLags", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveGroupLags", alertstate="firing"}
        eval_time: 16m
        exp_samples:
          - labels: ALERTS{alertname="VarveGroupLags", alertstate="firing", job="varve", consumer_group="billing", topic="orders", severity="warning"}
            value: 1

  - name: VarveDiskFull
    interval: 1m
    input_series:
      - series: varve_disk_full{job="varve", instance="a"}
        values: 0x5 1x30
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveDiskFull
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveDiskFull", alertstate="firing"}
        eval_time: 6m
        exp_samples: []
      - expr: ALERTS{alertname="VarveDiskFull", alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - labels: ALERTS{alertname="VarveDiskFull", alertstate="firing", job="varve", instance="a", severity="critical"}
            value: 1

  - name: VarveDiskFullSoon
    interval: 1m
    input_series:
      - series: varve_disk_time_to_full_seconds{job="varve", instance="a"}
        values: 7200x5 1800x30
      - series: varve_disk_available_bytes{job="varve", instance="a"}
        values: 15x35
      - series: varve_disk_size_bytes{job="varve", instance="a"}
        values: 100x35
      # The disk fills faster, but has more free space.
      - series: varve_disk_time_to_full_seconds{job="varve", instance="b"}
        values: 1800x35
      - series: varve_disk_available_bytes{job="varve", instance="b"}
        values: 60x35
      - series: varve_disk_size_bytes{job="varve", instance="b"}
        values: 100x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveDiskFullSoon
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveDiskFullSoon", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveDiskFullSoon", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveDiskFullSoon", alertstate="firing", job="varve", instance="a", severity="critical"}
            value: 1

  - name: VarveDiskFullWithinADay
    interval: 5m
    input_series:
      - series: varve_disk_available_bytes{job="varve", instance="a"}
        values: 40x72 40-0.2x72
      - series: varve_disk_size_bytes{job="varve", instance="a"}
        values: 100x145
      - series: varve_disk_available_bytes{job="varve", instance="b"}
        values: 40x145
      - series: varve_disk_size_bytes{job="varve", instance="b"}
        values: 100x145
      # The disk fills faster, but has more free space.
      - series: varve_disk_available_bytes{job="varve", instance="c"}
        values: 80x72 80-0.5x72
      - series: varve_disk_size_bytes{job="varve", instance="c"}
        values: 100x145
    alert_rule_test:
      - eval_time: 6h
        alertname: VarveDiskFullWithinADay
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveDiskFullWithinADay", alertstate="firing"}
        eval_time: 10h10m
        exp_samples: []
      - expr: ALERTS{alertname="VarveDiskFullWithinADay", alertstate="firing"}
        eval_time: 12h
        exp_samples:
          - labels: ALERTS{alertname="VarveDiskFullWithinADay", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveDiskLow
    interval: 1m
    input_series:
      - series: varve_disk_available_bytes{job="varve", instance="a"}
        values: 12x5 9x30
      - series: varve_disk_size_bytes{job="varve", instance="a"}
        values: 100x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveDiskLow
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveDiskLow", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveDiskLow", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveDiskLow", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveMemoryHigh
    interval: 1m
    input_series:
      - series: process_memory_usage_bytes{job="varve", instance="a"}
        values: 500x5 950x30
      - series: varve_memory_limit_bytes{job="varve", instance="a"}
        values: 1000x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveMemoryHigh
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveMemoryHigh", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveMemoryHigh", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveMemoryHigh", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveFilesHigh
    interval: 1m
    input_series:
      - series: process_open_fds{job="varve", instance="a"}
        values: 500x5 900x30
      - series: varve_files_limit{job="varve", instance="a"}
        values: 1024x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveFilesHigh
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveFilesHigh", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveFilesHigh", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveFilesHigh", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveConnectionsHigh
    interval: 1m
    input_series:
      - series: varve_connections_open{job="varve", instance="a", protocol="grpc"}
        values: 500x5 7000x30
      - series: varve_connections_open{job="varve", instance="a", protocol="peer"}
        values: 1500x35
      - series: varve_connections_limit{job="varve", instance="a"}
        values: 10000x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveConnectionsHigh
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveConnectionsHigh", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveConnectionsHigh", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveConnectionsHigh", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveInFlightHigh
    interval: 1m
    input_series:
      - series: varve_produce_in_flight_bytes{job="varve", instance="a"}
        values: 100e6x5 250e6x30
      - series: varve_produce_in_flight_limit_bytes{job="varve", instance="a"}
        values: 256e6x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveInFlightHigh
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveInFlightHigh", alertstate="firing"}
        eval_time: 15m
        exp_samples: []
      - expr: ALERTS{alertname="VarveInFlightHigh", alertstate="firing"}
        eval_time: 17m
        exp_samples:
          - labels: ALERTS{alertname="VarveInFlightHigh", alertstate="firing", job="varve", instance="a", severity="warning"}
            value: 1

  - name: VarveGroupShardFills
    interval: 1m
    input_series:
      - series: varve_group_shard_usage_ratio{job="varve", instance="a", shard="3"}
        values: 0.5x5 0.85x30
      - series: varve_group_shard_usage_ratio{job="varve", instance="a", shard="4"}
        values: 0.5x35
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveGroupShardFills
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveGroupShardFills", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="VarveGroupShardFills", alertstate="firing", job="varve", shard="3", severity="warning"}
            value: 1

  - name: VarveTransactionOverdue
    interval: 1m
    input_series:
      # The alert continues when another server becomes the coordinator.
      - series: varve_transactions_overdue{job="varve", instance="a"}
        values: 0x5 1x2 0x26
      - series: varve_transactions_overdue{job="varve", instance="b"}
        values: 0x8 1x26
    alert_rule_test:
      - eval_time: 10m
        alertname: VarveTransactionOverdue
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveTransactionOverdue", alertstate="firing"}
        eval_time: 11m
        exp_samples:
          - labels: ALERTS{alertname="VarveTransactionOverdue", alertstate="firing", job="varve", severity="warning"}
            value: 1

  - name: VarveTopicsUnlisted
    interval: 5m
    input_series:
      - series: varve_topics_unlisted{job="varve", instance="a"}
        values: 0x1 17x30
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveTopicsUnlisted
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveTopicsUnlisted", alertstate="firing"}
        eval_time: 1h
        exp_samples: []
      - expr: ALERTS{alertname="VarveTopicsUnlisted", alertstate="firing"}
        eval_time: 1h15m
        exp_samples:
          - labels: ALERTS{alertname="VarveTopicsUnlisted", alertstate="firing", job="varve", severity="info"}
            value: 1

  # The test starts at time 0. The server certificates expire after 60 days (a), 30 days and 3 hours (b), and 5 days (c).
  - name: VarveCertificateExpiresIn30Days
    interval: 5m
    input_series:
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="server"}
        values: 5184000x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="b", use="server"}
        values: 2602800x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="c", use="server"}
        values: 432000x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="crl"}
        values: 1296000x80
    alert_rule_test:
      - eval_time: 2h
        alertname: VarveCertificateExpiresIn30Days
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveCertificateExpiresIn30Days", alertstate="firing"}
        eval_time: 3h50m
        exp_samples: []
      - expr: ALERTS{alertname="VarveCertificateExpiresIn30Days", alertstate="firing"}
        eval_time: 5h
        exp_samples:
          - labels: ALERTS{alertname="VarveCertificateExpiresIn30Days", alertstate="firing", job="varve", instance="b", use="server", severity="warning"}
            value: 1

  - name: VarveCertificateExpiresIn7Days
    interval: 5m
    input_series:
      - series: varve_certificate_not_after_seconds{job="varve", instance="b", use="peer-ca"}
        values: 2602800x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="c", use="peer-ca"}
        values: 615600x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="crl"}
        values: 432000x80
    alert_rule_test:
      - eval_time: 2h
        alertname: VarveCertificateExpiresIn7Days
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveCertificateExpiresIn7Days", alertstate="firing"}
        eval_time: 3h5m
        exp_samples: []
      - expr: ALERTS{alertname="VarveCertificateExpiresIn7Days", alertstate="firing"}
        eval_time: 5h
        exp_samples:
          - labels: ALERTS{alertname="VarveCertificateExpiresIn7Days", alertstate="firing", job="varve", instance="c", use="peer-ca", severity="critical"}
            value: 1

  - name: VarveRevocationListExpires
    interval: 5m
    input_series:
      - series: varve_certificate_not_after_seconds{job="varve", instance="a", use="crl"}
        values: 615600x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="b", use="crl"}
        values: 2592000x80
      - series: varve_certificate_not_after_seconds{job="varve", instance="b", use="server"}
        values: 432000x80
    alert_rule_test:
      - eval_time: 2h
        alertname: VarveRevocationListExpires
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveRevocationListExpires", alertstate="firing"}
        eval_time: 3h5m
        exp_samples: []
      - expr: ALERTS{alertname="VarveRevocationListExpires", alertstate="firing"}
        eval_time: 5h
        exp_samples:
          - labels: ALERTS{alertname="VarveRevocationListExpires", alertstate="firing", job="varve", instance="a", severity="critical"}
            value: 1

  - name: VarveDenialsMany
    interval: 1m
    input_series:
      - series: varve_authorization_decisions_total{job="varve", instance="a", decision="deny", action="produce"}
        values: 0x5 0+300x30
      - series: varve_authorization_decisions_total{job="varve", instance="a", decision="allow", action="consume"}
        values: 0+3000x35
    alert_rule_test:
      - eval_time: 5m
        alertname: VarveDenialsMany
        exp_alerts: []
    promql_expr_test:
      - expr: ALERTS{alertname="VarveDenialsMany", alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertname="VarveDenialsMany", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="VarveDenialsMany", alertstate="firing", job="varve", action="produce", severity="warning"}
            value: 1

  - name: texts of alerts
    interval: 1m
    input_series:
      - series: varve_stream_lag_duration_seconds{job="varve", instance="a", topic="events", partition="0", stream="7"}
        values: 725x20
      - series: varve_disk_available_bytes{job="varve", instance="a"}
        values: 5x20
      - series: varve_disk_size_bytes{job="varve", instance="a"}
        values: 100x20
      - series: varve_partitions_leaderless{job="varve", instance="a"}
        values: 4x20
    alert_rule_test:
      - eval_time: 15m
        alertname: VarveStreamLags
        exp_alerts:
          - exp_labels: { severity: warning, job: varve, topic: events }
            exp_annotations:
              summary: A gRPC consumer of events is 12m 5s behind.
              description: >-
                A consume stream of the topic events is this far behind the end of its partition. This is normal for consumers that read
                old records on purpose.
              runbook_url: docs/alerts.md#varvestreamlags
      - eval_time: 15m
        alertname: VarveDiskLow
        exp_alerts:
          - exp_labels: { severity: warning, job: varve, instance: a }
            exp_annotations:
              summary: Only 5% of the disk of a is free.
              description: >-
                If another node is lost, there may be no space for its replicas.
              runbook_url: docs/alerts.md#varvedisklow
      - eval_time: 15m
        alertname: VarvePartitionsLeaderless
        exp_alerts:
          - exp_labels: { severity: critical, job: varve }
            exp_annotations:
              summary: "Partitions of varve without a leader: 4."
              description: >-
                They accept no records, and linearizable reads fail. An election takes a second or two, but these partitions have had no
                leader for a minute.
              runbook_url: docs/alerts.md#varvepartitionsleaderless
