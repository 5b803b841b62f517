# Prometheus rules for Varve: recording rules, and the alerts of docs/alerts.md.
#
# The name of the scrape job must contain `varve`. All rules group by job, cluster and namespace, so that one Prometheus can monitor
# several clusters. `cluster` is a label that you can add. `namespace` and `pod` come from Kubernetes. Each of them may be missing.
#
# Severities: critical, act immediately; warning, act today; info, no action is needed.
#
# deploy/prometheus/varve.rules.test.yaml has a test for each alert, and .ci/rules runs them. A test in crates/varve-env checks
# that all metrics and labels exist, and that docs/alerts.md has a heading for each alert.

groups:
  - name: varve.recorded
    rules:
      - record: cluster:varve_produce_records:rate5m
        expr: sum by (job, cluster, namespace) (rate(varve_produce_records_total[5m]))
      - record: cluster:varve_produce_bytes:rate5m
        expr: sum by (job, cluster, namespace) (rate(varve_produce_bytes_total[5m]))
      - record: cluster:varve_consume_records:rate5m
        expr: sum by (job, cluster, namespace) (rate(varve_consume_records_total[5m]))
      - record: cluster:varve_consume_bytes:rate5m
        expr: sum by (job, cluster, namespace) (rate(varve_consume_bytes_total[5m]))

      # The highest value of any node. A node that is cut off from the others reports too many problems, but needs attention too.
      - record: cluster:varve_partitions_leaderless:max
        expr: max by (job, cluster, namespace) (varve_partitions_leaderless)
      - record: cluster:varve_partitions_under_replicated:max
        expr: max by (job, cluster, namespace) (varve_partitions_under_replicated)
      # The average of all groups, so that the value does not depend on the number of partitions.
      - record: cluster_group:varve_raft_leader_changes:increase15m_per_group
        expr: |-
          max by (job, cluster, namespace, group) (
            increase(varve_raft_leader_changes_seen_total[15m]) / (varve_raft_groups > 0)
          )

      # Without streams, whose duration is not a latency.
      - record: cluster_method:rpc_server_call_duration_seconds:p99_rate5m
        expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, rpc_method, le) (
            rate(rpc_server_call_duration_seconds_bucket{rpc_method!~".*Stream|.*/Watch.*|.*/Collect|.*Info"}[5m])
          ))
      - record: instance:varve_commit_duration_seconds:p99_rate5m
        expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, pod, instance, le) (
            rate(varve_commit_duration_seconds_bucket[5m])
          ))
      - record: instance:varve_storage_fsync_duration_seconds:p99_rate5m
        expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, pod, instance, le) (
            rate(varve_storage_fsync_duration_seconds_bucket[5m])
          ))

      # The share of requests that fail because of the cluster, not because of the client. Each batch of a produce stream counts as a
      # request.
      - record: cluster:varve_faults:rate5m
        expr: |-
          sum by (job, cluster, namespace) (rate(varve_errors_total{
            reason=~"COMMIT_UNKNOWN|DATA_LOSS|DEADLINE|DISK_FULL|INTERNAL|NOT_INITIALIZED|NO_LEADER|OVERLOADED|STORAGE_STOPPED"
          }[5m]))
      - record: cluster:varve_faults:ratio_rate5m
        expr: |-
          cluster:varve_faults:rate5m / (
            cluster:varve_faults:rate5m
            + sum by (job, cluster, namespace) (rate(rpc_server_call_duration_seconds_count[5m]))
            + sum by (job, cluster, namespace) (rate(varve_produce_batches_total[5m]))
          )

      - record: instance:varve_disk_available:ratio
        expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_disk_available_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_disk_size_bytes)
      - record: instance:process_memory_usage:ratio
        expr: |-
          sum by (job, cluster, namespace, pod, instance) (process_memory_usage_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_memory_limit_bytes)
      - record: instance:process_open_fds:ratio
        expr: |-
          sum by (job, cluster, namespace, pod, instance) (process_open_fds)
          / sum by (job, cluster, namespace, pod, instance) (varve_files_limit)
      - record: instance:varve_connections_open:ratio
        expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_connections_open)
          / sum by (job, cluster, namespace, pod, instance) (varve_connections_limit)
      - record: instance:varve_produce_in_flight:ratio
        expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_produce_in_flight_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_produce_in_flight_limit_bytes)

  - name: varve.nodes
    rules:
      - alert: VarveAbsent
        expr: absent(up{job=~".*varve.*"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus has no targets for Varve.
          description: >-
            No job whose name contains varve has a target, so no other alert for Varve can fire. Check the targets and the name of
            the job.
          runbook_url: docs/alerts.md#varveabsent

      - alert: VarveMajorityDown
        expr: |-
          count by (job, cluster, namespace) (up{job=~".*varve.*"} == 0)
          >= count by (job, cluster, namespace) (up{job=~".*varve.*"}) / 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: At least half of the nodes of {{ $labels.job }} are down.
          description: >-
            {{ $value }} nodes do not answer Prometheus. Partitions without a majority of their replicas accept no records.
          runbook_url: docs/alerts.md#varvemajoritydown

      # Nodes that wait for a leader of the controller are only visible in their health checks. Other failed checks do not make a node unready.
      - alert: VarveMajorityNotReady
        expr: |-
          count by (job, cluster, namespace) (
            min by (job, cluster, namespace, pod, instance) (varve_health{check=~"started|connected|storage|current|serving"}) == 0
          )
          >= count by (job, cluster, namespace) (up{job=~".*varve.*"}) / 2
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: At least half of the nodes of {{ $labels.job }} are not ready.
          description: >-
            {{ $value }} nodes run, but have not been ready for three minutes. Partitions that need them for a majority accept no
            records.
          runbook_url: docs/alerts.md#varvemajoritynotready

      - alert: VarveNodeDown
        expr: up{job=~".*varve.*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} is down.
          description: >-
            {{ $labels.instance }} has not answered Prometheus for three minutes. The other nodes continue. After
            replacement-delay they create new copies of its replicas, if there are enough nodes.
          runbook_url: docs/alerts.md#varvenodedown

      - alert: VarveNotHealthy
        expr: min by (job, cluster, namespace, pod, instance, check) (varve_health) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The health check {{ $labels.check }} of {{ $labels.instance }} fails.
          description: >-
            {{ $labels.instance }} runs, but its health check {{ $labels.check }} has failed for five minutes. The reason is at
            /readyz.
          runbook_url: docs/alerts.md#varvenothealthy

      - alert: VarveRestartsOften
        expr: max by (job, cluster, namespace, pod, instance) (resets(process_uptime_seconds[1h])) > 3
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.instance }} was restarted {{ $value }} times within an hour.
          description: >-
            The process of {{ $labels.instance }} exits again and again. The last lines of its log before each start have the
            reason.
          runbook_url: docs/alerts.md#varverestartsoften

      - alert: VarveGossipMembersFailed
        expr: max by (job, cluster, namespace) (varve_gossip_members{state="failed"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Nodes of {{ $labels.job }} that gossip cannot reach: {{ $value }}."
          description: >-
            Gossip has reported failed nodes for ten minutes. They are down, or the network between the nodes is interrupted.
          runbook_url: docs/alerts.md#varvegossipmembersfailed

      - alert: VarveVersionsDiffer
        expr: |-
          count by (job, cluster, namespace) (
            count by (job, cluster, namespace, version, revision) (varve_build_info)
          ) > 1
        for: 2h
        labels:
          severity: info
        annotations:
          summary: The nodes of {{ $labels.job }} run {{ $value }} different versions.
          description: >-
            The versions have differed for two hours. Finish the upgrade.
          runbook_url: docs/alerts.md#varveversionsdiffer

  - name: varve.consensus
    rules:
      - alert: VarveControllerLeaderless
        expr: |-
          max by (job, cluster, namespace) (varve_raft_has_leader{group="controller"}) == 0
          and max by (job, cluster, namespace) (varve_raft_groups{group="controller"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The controller of {{ $labels.job }} has no leader.
          description: >-
            Topics cannot be created or changed, nodes cannot join, and restarted nodes do not become ready. Partitions that have
            a majority continue.
          runbook_url: docs/alerts.md#varvecontrollerleaderless

      - alert: VarvePartitionsLeaderless
        expr: max by (job, cluster, namespace) (varve_partitions_leaderless) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Partitions of {{ $labels.job }} without a leader: {{ $value }}."
          description: >-
            They accept no records, and linearizable reads fail. An election takes a second or two, but these partitions have had
            no leader for a minute.
          runbook_url: docs/alerts.md#varvepartitionsleaderless

      - alert: VarveNodeWithoutLeader
        expr: sum by (job, cluster, namespace, pod, instance) (varve_raft_groups - varve_raft_has_leader) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Raft groups whose leader {{ $labels.instance }} does not know: {{ $value }}."
          description: >-
            {{ $labels.instance }} has replicas of these groups, but their leaders have not reached it for five minutes. If other
            nodes know the leaders, check the connections of this node.
          runbook_url: docs/alerts.md#varvenodewithoutleader

      - alert: VarveManyLeaderChanges
        expr: cluster_group:varve_raft_leader_changes:increase15m_per_group > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Leaders in {{ $labels.job }} ({{ $labels.group }}) change often.
          description: >-
            Each Raft group had {{ $value | humanize }} leader changes on average within 15 minutes. Each change stops writes to
            the group for about a second. Common causes are overloaded processors, a slow disk and a bad network.
          runbook_url: docs/alerts.md#varvemanyleaderchanges

      - alert: VarveProposalsFailed
        expr: sum by (job, cluster, namespace) (rate(varve_raft_proposals_failed_total[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} fails to commit batches."
          description: >-
            For ten minutes, some proposed batches were not committed, or their outcome is unknown. The current rate is {{ $value
            | humanize }} per second.
          runbook_url: docs/alerts.md#varveproposalsfailed

  - name: varve.replicas
    rules:
      - alert: VarveUnderReplicated
        expr: cluster:varve_partitions_under_replicated:max > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Partitions of {{ $labels.job }} with too few live replicas: {{ $value }}."
          description: >-
            They have had too few replicas for ten minutes, which is longer than a restart takes. They continue, but the loss of
            another replica can stop them.
          runbook_url: docs/alerts.md#varveunderreplicated

      - alert: VarveFollowerLags
        expr: max by (job, cluster, namespace, follower) (varve_replica_lag_duration_seconds) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.follower }} is {{ $value | humanizeDuration }} behind the leader of a partition.
          description: >-
            The node with the id {{ $labels.follower }} lacks records that the leader has. Until it has them, it cannot help to
            commit new records.
          runbook_url: docs/alerts.md#varvefollowerlags

      - alert: VarveReplicasDamaged
        expr: max by (job, cluster, namespace, pod, instance) (varve_replicas_damaged) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Damaged replicas on {{ $labels.instance }}: {{ $value }}."
          description: >-
            {{ $labels.instance }} found damaged records, or could not open a replica. If other replicas are intact, Varve
            replaces the damaged one with a copy. The usual cause is a failing disk.
          runbook_url: docs/alerts.md#varvereplicasdamaged

      - alert: VarveArchiveFilesMissing
        expr: max by (job, cluster, namespace, pod, instance) (varve_archive_files_missing) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Missing or damaged archive files on {{ $labels.instance }}: {{ $value }}."
          description: >-
            {{ $labels.instance }} has lacked files of compacted topics for 30 minutes. If no other replica has them, their records
            cannot be read.
          runbook_url: docs/alerts.md#varvearchivefilesmissing

      - alert: VarveCompactionFails
        expr: max by (job, cluster, namespace, pod, instance) (increase(varve_compaction_passes_total{result="failed"}[15m])) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Compaction fails on {{ $labels.instance }}."
          description: >-
            Passes of compaction have failed on {{ $labels.instance }} for 30 minutes, so compacted topics grow. The log of the server
            names the partition and the reason.
          runbook_url: docs/alerts.md#varvecompactionfails

      - alert: VarveCompactionBehind
        expr: max by (job, cluster, namespace, pod, instance) (avg_over_time(varve_compaction_active[30m])) > 0.9
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "Compaction does not keep up on {{ $labels.instance }}."
          description: >-
            {{ $labels.instance }} has compacted almost without a pause for two hours. Partitions wait for their turn, and grow
            meanwhile.
          runbook_url: docs/alerts.md#varvecompactionbehind

  - name: varve.stores
    rules:
      # The metric is absent until the first backup. The limit suits daily backups.
      - alert: VarveBackupOld
        expr: time() - max by (job, cluster, namespace) (varve_backup_last_start_seconds) > 26 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The last backup of {{ $labels.job }} began {{ $value | humanizeDuration }} ago."
          description: >-
            No later backup is complete. If the cluster is lost now, so are all records since then.
          runbook_url: docs/alerts.md#varvebackupold

      - alert: VarveStoreUnreachable
        expr: min by (job, cluster, namespace, pod, instance) (varve_store_up) == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the object store of the cluster."
          description: >-
            Old records of topics with remote storage may be unreadable, and new ones stay on the disks, which fill. Producers and
            consumers of recent records are not affected.
          runbook_url: docs/alerts.md#varvestoreunreachable

  - name: varve.service
    rules:
      - alert: VarveFsyncSlow
        expr: instance:varve_storage_fsync_duration_seconds:p99_rate5m > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Disk syncs on {{ $labels.instance }} are slow.
          description: >-
            1 % of the disk syncs take {{ $value | humanizeDuration }} or longer. Each commit waits for a sync on a majority of
            the replicas.
          runbook_url: docs/alerts.md#varvefsyncslow

      - alert: VarveCommitSlow
        expr: instance:varve_commit_duration_seconds:p99_rate5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Commits on {{ $labels.instance }} are slow.
          description: >-
            1 % of the batches that {{ $labels.instance }} receives as leader are answered after {{ $value | humanizeDuration }}
            or later.
          runbook_url: docs/alerts.md#varvecommitslow

      - alert: VarveFaultsMany
        expr: cluster:varve_faults:ratio_rate5m > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail."
          description: >-
            Only errors that clients cannot influence are counted, such as a missing leader, overload, a full disk or lost data.
          runbook_url: docs/alerts.md#varvefaultsmany

      - alert: VarveStreamLags
        expr: max by (job, cluster, namespace, topic) (varve_stream_lag_duration_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A gRPC consumer of {{ $labels.topic }} is {{ $value | humanizeDuration }} behind.
          description: >-
            A consume stream of the topic {{ $labels.topic }} is this far behind the end of its partition. This is normal for
            consumers that read old records on purpose.
          runbook_url: docs/alerts.md#varvestreamlags

      # Only the coordinator of a group reports this metric.
      - alert: VarveGroupLags
        expr: max by (job, cluster, namespace, consumer_group, topic) (varve_group_lag_duration_seconds) > 300
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Consumer group {{ $labels.consumer_group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}.
          description: >-
            The oldest record of the topic {{ $labels.topic }} that the group has not committed has waited for this time. The group
            is too slow, or has stopped.
          runbook_url: docs/alerts.md#varvegrouplags

  - name: varve.saturation
    rules:
      - alert: VarveDiskFull
        expr: max by (job, cluster, namespace, pod, instance) (varve_disk_full) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} is full.
          description: >-
            Servers with space take over the leadership of its partitions. If there are none, new records are rejected
            (DISK_FULL). Reads work.
          runbook_url: docs/alerts.md#varvediskfull

      - alert: VarveDiskFullSoon
        expr: |-
          min by (job, cluster, namespace, pod, instance) (varve_disk_time_to_full_seconds) < 3600
          and instance:varve_disk_available:ratio < 0.2
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration }}.
          description: >-
            This estimate uses the rate of the last minutes. Less than 20 % of the disk is free.
          runbook_url: docs/alerts.md#varvediskfullsoon

      - alert: VarveDiskFullWithinADay
        expr: |-
          min by (job, cluster, namespace, pod, instance) (predict_linear(varve_disk_available_bytes[6h], 86400)) < 0
          and instance:varve_disk_available:ratio < 0.5
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} will be full within a day.
          description: >-
            This estimate uses the rate of the last six hours. Less than half of the disk is free.
          runbook_url: docs/alerts.md#varvediskfullwithinaday

      - alert: VarveDiskLow
        expr: instance:varve_disk_available:ratio < 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free.
          description: >-
            If another node is lost, there may be no space for its replicas.
          runbook_url: docs/alerts.md#varvedisklow

      - alert: VarveMemoryHigh
        expr: instance:process_memory_usage:ratio > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory limit."
          description: >-
            The system kills the process when it reaches the limit.
          runbook_url: docs/alerts.md#varvememoryhigh

      - alert: VarveFilesHigh
        expr: instance:process_open_fds:ratio > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: >-
            When none is left, the node cannot open segments or accept connections.
          runbook_url: docs/alerts.md#varvefileshigh

      - alert: VarveConnectionsHigh
        expr: instance:varve_connections_open:ratio > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its connection limit."
          description: >-
            At the limit, it rejects clients. Some connections are reserved for other nodes.
          runbook_url: docs/alerts.md#varveconnectionshigh

      # A single client can use half of the limit, and then has to wait.
      - alert: VarveInFlightHigh
        expr: instance:varve_produce_in_flight:ratio > 0.45
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Unanswered produce requests on {{ $labels.instance }} use {{ $value | humanizePercentage }} of their memory limit.
          description: >-
            At the limit, produce streams wait, and single produce requests fail with OVERLOADED.
          runbook_url: docs/alerts.md#varveinflighthigh

      - alert: VarveGroupShardFills
        expr: max by (job, cluster, namespace, shard) (varve_group_shard_usage_ratio) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Shard {{ $labels.shard }} of the consumer groups fills up.
          description: A full shard refuses new groups and members.
          runbook_url: docs/alerts.md#varvegroupshardfills

      - alert: VarveTransactionOverdue
        expr: sum by (job, cluster, namespace) (varve_transactions_overdue) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A transaction cannot end, or is open after its timeout.
          description: Consumers of its partitions get no newer records until it has ended.
          runbook_url: docs/alerts.md#varvetransactionoverdue

      - alert: VarveTopicsUnlisted
        expr: max by (job, cluster, namespace) (varve_topics_unlisted) > 0
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "Topics of {{ $labels.job }} without metrics of their own: {{ $value }}."
          description: >-
            There are more topics than metrics-topics-max. Totals include all topics.
          runbook_url: docs/alerts.md#varvetopicsunlisted

  - name: varve.security
    rules:
      - alert: VarveCertificateExpiresIn30Days
        expr: |-
          min by (job, cluster, namespace, pod, instance, use) (varve_certificate_not_after_seconds{use!="crl"} - time())
          < 30 * 86400 >= 7 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The certificate {{ $labels.use }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: >-
            New connections fail when it has expired. Nodes load a new certificate without a restart.
          runbook_url: docs/alerts.md#varvecertificateexpiresin30days

      - alert: VarveCertificateExpiresIn7Days
        expr: |-
          min by (job, cluster, namespace, pod, instance, use) (varve_certificate_not_after_seconds{use!="crl"} - time())
          < 7 * 86400
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The certificate {{ $labels.use }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: >-
            New connections fail when it has expired, and the nodes lose their connections to each other. Nodes load a new
            certificate without a restart.
          runbook_url: docs/alerts.md#varvecertificateexpiresin7days

      - alert: VarveRevocationListExpires
        expr: |-
          min by (job, cluster, namespace, pod, instance) (varve_certificate_not_after_seconds{use="crl"} - time())
          < 7 * 86400
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: The list of revoked certificates on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: >-
            After that, nodes reject all certificates of its CA. Renew the list, and copy it to every node.
          runbook_url: docs/alerts.md#varverevocationlistexpires

      - alert: VarveDenialsMany
        expr: |-
          sum by (job, cluster, namespace, action) (rate(varve_authorization_decisions_total{decision="deny"}[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} denies {{ $labels.action }} {{ $value | humanize }} times per second."
          description: >-
            The policy lacks a rule for a client, or the requests are attempts at unauthorized access. The log names the client
            (target varve::audit).
          runbook_url: docs/alerts.md#varvedenialsmany
