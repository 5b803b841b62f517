#!/usr/bin/env python3
"""Generates the Grafana dashboard varve.json from the rows and panels below.

    deploy/grafana/dashboard.py            writes varve.json
    deploy/grafana/dashboard.py --check    fails if varve.json is not up to date
    deploy/grafana/dashboard.py --rules    prints all expressions as Prometheus rules, so that promtool can check them

Rows are in the order in which an on-call engineer needs them. The description of each panel has the normal value, and what to do
otherwise. The dashboard works without the recording rules of deploy/prometheus.
"""

import json
import sys
from pathlib import Path

FILE = Path(__file__).with_name("varve.json")
DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
# Selects the series of the chosen nodes. `.*` also matches series without the label.
NODES = 'job=~"$job", cluster=~"$cluster", instance=~"$instance"'
TOPICS = NODES + ', topic=~"$topic"'
WIDTH = 24
# Excludes streams, whose duration is not a latency.
UNARY = 'rpc_method!~".*Stream|.*/Watch.*|.*/Collect|.*Info"'

GREEN, ORANGE, RED = "green", "orange", "red"


def steps(*pairs):
    """Thresholds as (value, color). Each color applies from its value on. The first value is None, for no lower bound."""
    return {"mode": "absolute", "steps": [{"color": color, "value": value} for value, color in pairs]}


ZERO_IS_GOOD = steps((None, GREEN), (1, RED))
ONE_IS_GOOD = steps((None, RED), (1, GREEN))


def query(expr, legend, **more):
    return {"expr": " ".join(expr.split()), "legendFormat": legend, **more}


def panel(kind, title, description, unit, queries, *, width=8, height=8, options=None, custom=None, **defaults):
    """Returns a panel without a position, which `arrange` adds."""
    targets = [
        {"datasource": DATASOURCE, "editorMode": "code", "refId": chr(ord("A") + n), "range": True, **target}
        for n, target in enumerate(queries)
    ]
    return {
        "type": kind,
        "title": title,
        "description": " ".join(description.split()),
        "datasource": DATASOURCE,
        "gridPos": {"w": width, "h": height},
        "fieldConfig": {"defaults": {"unit": unit, "custom": custom or {}, **defaults}, "overrides": []},
        "options": options or {},
        "targets": targets,
    }


def stat(title, description, unit, expr, thresholds, *, legend="", width=4, **defaults):
    options = {
        "colorMode": "background",
        "graphMode": "area",
        "justifyMode": "auto",
        "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False},
        "textMode": "auto",
    }
    target = query(expr, legend)
    return panel("stat", title, description, unit, [target], width=width, height=4, options=options, thresholds=thresholds, **defaults)


def lines(title, description, unit, *queries, width=8, stack=False, **defaults):
    custom = {
        "drawStyle": "line",
        "fillOpacity": 20 if stack else 5,
        "lineWidth": 1,
        "showPoints": "never",
        "spanNulls": False,
        "stacking": {"mode": "normal" if stack else "none", "group": "A"},
    }
    options = {
        "legend": {"calcs": ["lastNotNull", "max"], "displayMode": "table", "placement": "bottom", "showLegend": True},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    defaults.setdefault("min", 0)
    return panel("timeseries", title, description, unit, queries, width=width, options=options, custom=custom, **defaults)


def states(title, description, mappings, *queries, width=12):
    """A state timeline: one bar for each series, coloured by its value."""
    options = {
        "alignValue": "left",
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
        "mergeValues": True,
        "rowHeight": 0.8,
        "showValue": "never",
        "tooltip": {"mode": "single", "sort": "none"},
    }
    values = {str(value): {"text": text, "color": color, "index": n} for n, (value, text, color) in enumerate(mappings)}
    custom = {"fillOpacity": 80, "lineWidth": 0}
    return panel(
        "state-timeline", title, description, "short", queries, width=width, options=options, custom=custom,
        mappings=[{"type": "value", "options": values}],
    )


def quantiles(metric, by, *, where=NODES, legend="", levels=("0.50", "0.99")):
    """Quantiles of a histogram, grouped by labels."""
    labels = ", ".join([*by, "le"])
    return [
        query(
            f"histogram_quantile({level}, sum by ({labels}) (rate({metric}_bucket{{{where}}}[$__rate_interval])))",
            f"p{level[2:]} {legend}".strip(),
        )
        for level in levels
    ]


def per_second(metric, by, legend, *, where=NODES):
    return query(f"sum by ({by}) (rate({metric}{{{where}}}[$__rate_interval]))", legend)


HEALTH = [
    stat(
        "Nodes up",
        """Share of nodes that answer Prometheus. Good: 100 %. Otherwise find the missing node in the row Nodes and leaders, and
        start it. The end of its log has the reason.""",
        "percentunit",
        'sum(up{job=~"$job", cluster=~"$cluster", instance=~"$instance"}) / count(up{job=~"$job", cluster=~"$cluster", instance=~"$instance"})',
        steps((None, RED), (0.5, ORANGE), (1, GREEN)),
    ),
    stat(
        "Controller has a leader",
        """1 while at least one node knows the leader of the controller. Good: 1. If it stays at 0 for more than a few seconds,
        the controller has lost a majority of its voters, or they cannot reach each other. `varve cluster members` lists them.""",
        "short",
        f'max(varve_raft_has_leader{{{NODES}, group="controller"}})',
        ONE_IS_GOOD,
    ),
    stat(
        "Partitions without a leader",
        """The highest number that any node reports. Good: 0. An election takes a second or two. If it takes longer, a majority of
        the replicas is down. `varve cluster health` names the partitions.""",
        "short",
        f"max(varve_partitions_leaderless{{{NODES}}})",
        ZERO_IS_GOOD,
    ),
    stat(
        "Under-replicated partitions",
        """Partitions with fewer live replicas than they should have; the highest number that any node reports. Good: 0, except
        during a restart. Start the missing node, or wait until other nodes have copies of its replicas.""",
        "short",
        f"max(varve_partitions_under_replicated{{{NODES}}})",
        steps((None, GREEN), (1, ORANGE)),
    ),
    stat(
        "Failed health checks",
        """Failed health checks on all nodes. Good: 0. The panel below shows which ones fail.""",
        "short",
        f"count(varve_health{{{NODES}}} == 0) or vector(0)",
        ZERO_IS_GOOD,
    ),
    stat(
        "Damaged replicas",
        """Replicas that are damaged or cannot be opened. Good: 0. If other replicas are intact, Varve replaces the damaged one
        with a copy. Check the disk of the node.""",
        "short",
        f"sum(varve_replicas_damaged{{{NODES}}})",
        ZERO_IS_GOOD,
    ),
    states(
        "Health checks by node",
        """Results of the health checks of each node. Good: always green. `started` fails until the node has found its cluster.
        If a check stays red, /readyz of the node has the reason.""",
        [(1, "ok", GREEN), (0, "failed", RED)],
        query(f"min by (instance, check) (varve_health{{{NODES}}})", "{{instance}} {{check}}"),
    ),
    lines(
        "Leaderless and under-replicated partitions by node",
        """The numbers that each node reports. Good: 0 on all nodes. If only one node reports many, that node is cut off from the
        others.""",
        "short",
        query(f"max by (instance) (varve_partitions_leaderless{{{NODES}}})", "leaderless, reported by {{instance}}"),
        query(f"max by (instance) (varve_partitions_under_replicated{{{NODES}}})", "under-replicated, reported by {{instance}}"),
        width=12,
    ),
]

NODES_AND_LEADERS = [
    states(
        "Nodes that answer",
        """Whether each node answered Prometheus. Good: always green, except during planned restarts.""",
        [(1, "up", GREEN), (0, "down", RED)],
        query('max by (instance) (up{job=~"$job", cluster=~"$cluster", instance=~"$instance"})', "{{instance}}"),
    ),
    states(
        "Leader of the controller",
        """Which node led the controller. Good: one node at a time, with few changes. The leader changes when its node restarts.
        If it changes without a restart, check the disk latency, processors and network of the nodes.""",
        [(1, "leads", GREEN), (0, "follows", "#80808040")],
        query(f'max by (instance) (varve_raft_is_leader{{{NODES}, group="controller"}})', "{{instance}}"),
    ),
    lines(
        "Partitions led, by node",
        """Good: about the same number on all nodes. After a restart, a node gets its leaderships back within some seconds. If a
        node leads nothing for longer, check its health and its lag as a follower.""",
        "short",
        query(f'max by (instance) (varve_raft_is_leader{{{NODES}, group="partitions"}})', "{{instance}}"),
        width=6,
    ),
    lines(
        "Leader changes",
        """Leader changes per Raft group, as seen by the nodes. Good: 0, and one or two after a node was stopped or killed.
        Frequent changes mean that leaders do not answer in time: check processors, disk latency and the round trips between
        nodes.""",
        "short",
        query(
            f"max by (group) (increase(varve_raft_leader_changes_seen_total{{{NODES}}}[$__rate_interval]) / (varve_raft_groups{{{NODES}}} > 0))",
            "{{group}}",
        ),
        width=6,
    ),
    lines(
        "Groups without a known leader, by node",
        """Raft groups whose leader the node does not know. Good: 0. If all nodes report some, a majority of the replicas is down.
        If only one node does, it is cut off from the others.""",
        "short",
        query(f"sum by (instance) (varve_raft_groups{{{NODES}}} - varve_raft_has_leader{{{NODES}}})", "{{instance}}"),
        width=6,
    ),
    lines(
        "Gossip members",
        """Nodes by their state in gossip; the highest number that any node reports. Good: all alive, none failed. A failed node
        is down, or other nodes cannot reach its gossip port.""",
        "short",
        query(f"max by (state) (varve_gossip_members{{{NODES}}})", "{{state}}"),
        width=6,
    ),
    lines(
        "Uptime",
        """Time since the start of each process. Good: always rising. If it falls to 0 again and again, the process keeps exiting.
        The end of its log has the reason.""",
        "s",
        query(f"max by (instance) (process_uptime_seconds{{{NODES}}})", "{{instance}}"),
        width=12,
    ),
    lines(
        "Nodes by version",
        """Good: one version, or two during an upgrade.""",
        "short",
        query(f"count by (version, revision) (varve_build_info{{{NODES}}})", "{{version}} {{revision}}"),
        width=6,
    ),
    lines(
        "Topics and partitions",
        """Topics and partitions in the cluster. Good: as many as you created. Each partition has a cost, even if it is idle.
        Unlisted topics are missing in the panels by topic; raise metrics-topics-max to include them.""",
        "short",
        query(f"max(varve_topics{{{NODES}}})", "topics"),
        query(f"max(varve_partitions{{{NODES}}})", "partitions"),
        query(f"max(varve_topics_unlisted{{{NODES}}})", "unlisted topics"),
        width=6,
    ),
]

TRAFFIC = [
    lines(
        "Records",
        """Records acknowledged to producers, and records sent to consumers. Good: the usual load. If both are 0, check errors and
        connections. If only produced records are 0, check whether partitions have leaders.""",
        "recps",
        query(f"sum(rate(varve_produce_records_total{{{NODES}}}[$__rate_interval]))", "produced"),
        query(f"sum(rate(varve_consume_records_total{{{NODES}}}[$__rate_interval]))", "consumed"),
    ),
    lines(
        "Bytes",
        """Bytes acknowledged to producers and sent to consumers, as stored. Good: below the throughput of disks and network. Each
        replica writes the produced bytes once.""",
        "Bps",
        query(f"sum(rate(varve_produce_bytes_total{{{NODES}}}[$__rate_interval]))", "produced"),
        query(f"sum(rate(varve_consume_bytes_total{{{NODES}}}[$__rate_interval]))", "consumed"),
    ),
    lines(
        "Records per batch",
        """Average number of records in a produced batch. Good: many, if the load is high. If it is near 1 at a high rate, let
        producers wait some milliseconds for more records.""",
        "short",
        query(
            f"""sum(rate(varve_produce_records_total{{{NODES}}}[$__rate_interval]))
            / sum(rate(varve_produce_batches_total{{{NODES}}}[$__rate_interval]))""",
            "records per batch",
        ),
    ),
    lines(
        "Produced records by topic",
        """The ten topics with the highest rates. Good: the usual load. If a topic stops, check its producers.""",
        "recps",
        query(f"topk(10, sum by (topic) (rate(varve_topic_produce_records_total{{{TOPICS}}}[$__rate_interval])))", "{{topic}}"),
    ),
    lines(
        "Produced bytes by topic",
        """The ten topics with the highest rates. Good: the usual load. If a topic fills the disk, reduce its retention or slow
        down its producers.""",
        "Bps",
        query(f"topk(10, sum by (topic) (rate(varve_topic_produce_bytes_total{{{TOPICS}}}[$__rate_interval])))", "{{topic}}"),
    ),
    lines(
        "Consumed records by topic",
        """The ten topics with the highest rates. Each consumer of a topic counts. Good: at least the rate at which records are
        produced. If it stays lower, see the row Consumers.""",
        "recps",
        query(f"topk(10, sum by (topic) (rate(varve_topic_consume_records_total{{{TOPICS}}}[$__rate_interval])))", "{{topic}}"),
    ),
    lines(
        "Produced records by node",
        """Records by the node that acknowledged them, which is the leader of the partition. Good: similar rates on all nodes. If
        one node has most of the load, it leads all busy partitions: use more partitions, or transfer a leadership.""",
        "recps",
        per_second("varve_produce_records_total", "instance", "{{instance}}"),
    ),
    lines(
        "Open streams",
        """Open produce and consume streams. Good: a number that matches your producers and consumers. If it falls, clients have
        disconnected.""",
        "short",
        query(f"sum by (kind) (varve_streams_open{{{NODES}}})", "{{kind}}"),
    ),
    lines(
        "Duplicate batches",
        """Batches that a producer sent again although they were already appended. They are not appended twice. Good: near 0. Many
        duplicates mean that acknowledgements arrive too late.""",
        "ops",
        query(f"sum(rate(varve_produce_duplicates_total{{{NODES}}}[$__rate_interval]))", "duplicate batches"),
    ),
]

LATENCY = [
    lines(
        "Request duration, p50 by method",
        """Median duration of requests, without streams. A Consume request that waits for new records includes the waiting time.
        Good: Produce takes about as long as the p50 of commits.""",
        "s",
        *quantiles("rpc_server_call_duration_seconds", ["rpc_method"], where=f"{NODES}, {UNARY}", legend="{{rpc_method}}", levels=("0.50",)),
    ),
    lines(
        "Request duration, p99 by method",
        """99 % of the requests were faster. Good: some tens of milliseconds for Produce. If it takes longer, the row Commit path
        shows the slow stage.""",
        "s",
        *quantiles("rpc_server_call_duration_seconds", ["rpc_method"], where=f"{NODES}, {UNARY}", legend="{{rpc_method}}", levels=("0.99",)),
    ),
    lines(
        "Requests by method",
        """Completed requests. A stream counts once, when it ends. A forwarded request counts on both nodes. Good: the usual load.
        Many requests of methods that start a session (InitProducer, GetServers, Watch) mean that clients reconnect again and
        again.""",
        "reqps",
        per_second("rpc_server_call_duration_seconds_count", "rpc_method", "{{rpc_method}}"),
    ),
    lines(
        "Requests by status",
        """Completed requests by gRPC status. Good: nearly all OK or CANCELLED. A stream that its client ends has the status
        CANCELLED. The row Errors and security shows the reasons of the others.""",
        "reqps",
        per_second("rpc_server_call_duration_seconds_count", "rpc_response_status_code", "{{rpc_response_status_code}}"),
        width=12,
    ),
    lines(
        "Requests in progress",
        """Open requests and streams. Good: a steady number. If it keeps rising, requests wait for a leader, a disk, or clients
        that do not read.""",
        "short",
        query(f"sum by (rpc_method) (varve_rpc_active{{{NODES}}})", "{{rpc_method}}"),
        width=12,
    ),
]

COMMIT_PATH = [
    lines(
        "Commits",
        """Time from the arrival of a batch at the leader to its answer. Good: a few milliseconds at p50, and less than 100 ms at
        p99.""",
        "s",
        *quantiles("varve_commit_duration_seconds", []),
    ),
    lines(
        "Stages of a commit, p50",
        """Duration of each stage: queue (waiting for the proposer), append (writing to the leader's log), fsync (syncing that
        log), replicate (from the append until a majority has the batch), apply (until the batch is answered). Good: fsync and
        replicate take most of the time.""",
        "s",
        *quantiles("varve_commit_stage_duration_seconds", ["stage"], legend="{{stage}}", levels=("0.50",)),
    ),
    lines(
        "Stages of a commit, p99",
        """Good: no stage far above its p50. If queue or apply is slow, the processors are overloaded. If fsync is slow, check the
        leader's disk. If replicate is slow and fsync is not, check the disks of the followers and the network.""",
        "s",
        *quantiles("varve_commit_stage_duration_seconds", ["stage"], legend="{{stage}}", levels=("0.99",)),
    ),
    lines(
        "Commits, p99 by node",
        """Commits by the node that led the partition. Good: similar values on all nodes. If one node is slower, check its disk
        and processors.""",
        "s",
        *quantiles("varve_commit_duration_seconds", ["instance"], legend="{{instance}}", levels=("0.99",)),
    ),
    lines(
        "Fsync, p99 by node",
        """Duration of a file sync. Good: less than 10 ms on an SSD. Above 100 ms, commits and elections suffer: check whether
        other programs use the disk, and whether the volume is throttled.""",
        "s",
        *quantiles("varve_storage_fsync_duration_seconds", ["instance"], legend="{{instance}}", levels=("0.99",)),
    ),
    lines(
        "Entries made durable by one sync",
        """How many entries share a file sync. Good: more entries at a higher load. This is how a slow disk can handle a high
        load.""",
        "short",
        *quantiles("varve_storage_fsync_entries", []),
        query(
            f"""sum(rate(varve_storage_fsync_entries_sum{{{NODES}}}[$__rate_interval]))
            / sum(rate(varve_storage_fsync_entries_count{{{NODES}}}[$__rate_interval]))""",
            "mean",
        ),
    ),
    lines(
        "File syncs by node",
        """File syncs per second. Good: below the limit of the disk. At the limit, more entries share each sync.""",
        "iops",
        per_second("varve_storage_fsync_duration_seconds_count", "instance", "{{instance}}"),
    ),
    lines(
        "Batches waiting for the disk",
        """Good: near 0, or steady. If the number keeps rising, the load is too high for the disk.""",
        "short",
        query(f"max by (instance) (varve_storage_queue{{{NODES}}})", "{{instance}}"),
    ),
    lines(
        "Unanswered produce requests, share of the limit",
        """Bytes of batches that are not answered yet, as a share of their limit. Good: far below 100 %. At the limit, produce
        streams wait, and single requests fail with OVERLOADED: check why commits are slow.""",
        "percentunit",
        query(
            f"""max by (instance) (varve_produce_in_flight_bytes{{{NODES}}})
            / max by (instance) (varve_produce_in_flight_limit_bytes{{{NODES}}})""",
            "{{instance}}",
        ),
        max=1,
    ),
]

REPLICATION = [
    lines(
        "Follower lag in time",
        """How long each follower has been behind; the longest time of all its partitions. Followers that are up to date are not
        shown. Good: less than a second. After a restart, a follower catches up. If it does not, check its disk, network and
        processors.""",
        "s",
        query(f"max by (follower) (varve_replica_lag_duration_seconds{{{NODES}}})", "node {{follower}}"),
    ),
    lines(
        "Follower lag in entries",
        """The ten followers that lack the most entries of a partition. Good: a few entries in transit. If the lag of one follower
        grows, check its disk, network and processors. If the lag of all followers of a partition grows, the leader sends too
        slowly.""",
        "short",
        query(f"topk(10, max by (topic, partition, follower) (varve_replica_lag{{{TOPICS}}}))", "{{topic}}/{{partition}} on node {{follower}}"),
    ),
    lines(
        "Round trips between nodes, p99",
        """Time until another node answers a message. Good: the round trip of the network and a file sync. If one node answers all
        others slowly, that node is slow. If one node gets slow answers from all others, check its network and processors.""",
        "s",
        *quantiles("varve_raft_peer_round_trip_duration_seconds", ["instance", "peer"], legend="{{instance}} to node {{peer}}", levels=("0.99",)),
    ),
    lines(
        "Entries committed and applied",
        """Committed and applied entries, as known to each node. Good: both rates are the same. If fewer entries are applied than
        committed, the processors are overloaded.""",
        "ops",
        per_second("varve_raft_proposals_committed_total", "instance", "committed, {{instance}}"),
        per_second("varve_raft_proposals_applied_total", "instance", "applied, {{instance}}"),
    ),
    lines(
        "Proposals pending",
        """Proposed batches that are neither committed nor rejected yet. Good: steady at a steady load. If the number rises, a
        majority of the replicas does not answer, or a disk is slow.""",
        "short",
        query(f"max by (instance) (varve_raft_proposals_pending{{{NODES}}})", "{{instance}}"),
    ),
    lines(
        "Proposals failed",
        """Proposed batches that were not committed, or whose outcome is unknown. Good: 0, and a few when a leader fails. If
        failures continue, leaders keep changing.""",
        "ops",
        per_second("varve_raft_proposals_failed_total", "instance", "{{instance}}"),
    ),
]

CONSUMERS = [
    lines(
        "Stream lag in time",
        """How long consume streams have been behind; the ten longest times. Streams that are up to date are not shown. Good: less
        than a second for consumers that follow the end. Consumers that read old records are behind until they reach the end. If
        the lag rises, the consumer is slower than the producers. Records in network buffers count as received, so a paused
        consumer appears only when these buffers are full.""",
        "s",
        query(
            f"topk(10, max by (instance, topic, partition, stream) (varve_stream_lag_duration_seconds{{{TOPICS}}}) > 0)",
            "{{topic}}/{{partition}} stream {{stream}} of {{instance}}",
        ),
        width=12,
    ),
    lines(
        "Stream lag in records",
        """The ten streams that lack the most records. Streams that are up to date are not shown. Good: a few records in transit.
        If the lag rises, the consumer is slower than the producers. A stream gets a new number when it is opened again.""",
        "short",
        query(
            f"topk(10, max by (instance, topic, partition, stream) (varve_stream_lag{{{TOPICS}}}) > 0)",
            "{{topic}}/{{partition}} stream {{stream}} of {{instance}}",
        ),
        width=12,
    ),
    lines(
        "Consumer group lag in time",
        """Age of the oldest record that a consumer group has not committed, for the ten groups that are furthest behind. Good: a
        few seconds, because offsets are committed about once a second. If it rises, the group is too slow or has stopped. `varve
        group describe` shows its members.""",
        "s",
        query(
            f"topk(10, max by (consumer_group, topic) (varve_group_lag_duration_seconds{{{TOPICS}}}))",
            "{{consumer_group}} in {{topic}}",
        ),
    ),
    lines(
        "Consumer group lag in records",
        """Records that a consumer group has not committed, for the ten groups that lack the most. Good: the records of a second
        or two. If it rises, add members, up to the number of partitions.""",
        "short",
        query(
            f"topk(10, max by (consumer_group, topic) (varve_group_lag{{{TOPICS}}}))",
            "{{consumer_group}} in {{topic}}",
        ),
    ),
    lines(
        "Commits and rebalances of consumer groups",
        """Commits of offsets, and assignments of partitions to members, per second. Good: a steady rate of commits, and
        rebalances only when consumers start or stop. Many rebalances mean that consumers keep restarting, or send their
        heartbeats too late.""",
        "ops",
        query(f"sum(rate(varve_group_commits_total{{{NODES}}}[$__rate_interval]))", "commits"),
        query(f"sum(rate(varve_group_rebalances_total{{{NODES}}}[$__rate_interval]))", "rebalances"),
    ),
]

DISK = [
    lines(
        "Disk used",
        """Used share of the disk with the data directory. Good: below 80 %, with space for the replicas of a lost node. Otherwise
        reduce the retention of topics, trim them, or enlarge the disk.""",
        "percentunit",
        query(
            f"1 - max by (instance) (varve_disk_available_bytes{{{NODES}}}) / max by (instance) (varve_disk_size_bytes{{{NODES}}})",
            "{{instance}}",
        ),
        max=1,
    ),
    lines(
        "Disk available, and in a day",
        """Free space now, and in a day at the rate of the last six hours. The estimate needs an hour of data. Good: the estimate
        is far above 0. If it is 0, the disk will be full within a day.""",
        "bytes",
        query(f"max by (instance) (varve_disk_available_bytes{{{NODES}}})", "now, {{instance}}"),
        query(f"""clamp_min(max by (instance) (
            predict_linear(varve_disk_available_bytes{{{NODES}}}[6h], 86400) and varve_disk_available_bytes{{{NODES}}} offset 1h
            ), 0)""", "in a day, {{instance}}"),
    ),
    lines(
        "Time until the disk is full",
        """Estimate at the rate of the last minutes. Nothing is shown while the used space does not grow. Good: no value, or days.
        If only hours remain, free space now.""",
        "s",
        query(f"min by (instance) (varve_disk_time_to_full_seconds{{{NODES}}})", "{{instance}}"),
    ),
    states(
        "Disk full",
        """Red while a node rejects records because its disk is full. Good: green. The node accepts records again when there is
        space.""",
        [(0, "not full", GREEN), (1, "full", RED)],
        query(f"max by (instance) (varve_disk_full{{{NODES}}})", "{{instance}}"),
    ),
    lines(
        "Stored bytes by topic",
        """Bytes of the ten largest topics, including all replicas. Good: constant, once retention deletes old records. Otherwise
        set retention-bytes or retention-age for the topic.""",
        "bytes",
        query(f"topk(10, sum by (topic) (varve_topic_size_bytes{{{TOPICS}}}))", "{{topic}}"),
        width=12,
    ),
    lines(
        "Uncompacted bytes by topic",
        """Bytes that compaction has not covered yet, for the ten compacted topics with the most. Good: falls again and again. If it
        only grows, see docs/compaction.md.""",
        "bytes",
        query(f"topk(10, sum by (topic) (varve_topic_compaction_dirty_bytes{{{TOPICS}}}))", "{{topic}}"),
        width=WIDTH,
    ),
]

SATURATION = [
    lines(
        "Memory",
        """Used share of the memory limit. Good: below 80 %, and constant. At 100 % the system kills the process.""",
        "percentunit",
        query(
            f"max by (instance) (process_memory_usage_bytes{{{NODES}}}) / max by (instance) (varve_memory_limit_bytes{{{NODES}}})",
            "{{instance}}",
        ),
        max=1,
        width=6,
    ),
    lines(
        "Memory in bytes",
        """Memory used by the process. Good: constant after the first hour. It depends on the number of partitions, connections
        and unanswered requests, not on the size of the log.""",
        "bytes",
        query(f"max by (instance) (process_memory_usage_bytes{{{NODES}}})", "{{instance}}"),
        width=6,
    ),
    lines(
        "Processors",
        """Number of processors that the process uses. Good: less than it has. Requests use worker-threads threads, and disk
        writes have four more.""",
        "short",
        per_second("process_cpu_time_seconds_total", "instance", "{{instance}}"),
        width=6,
    ),
    lines(
        "Open files",
        """Open files and sockets, as a share of their limit. Good: below 80 %. Otherwise raise LimitNOFILE, or use fewer
        partitions or connections.""",
        "percentunit",
        query(
            f"max by (instance) (process_open_fds{{{NODES}}}) / max by (instance) (varve_files_limit{{{NODES}}})",
            "{{instance}}",
        ),
        max=1,
        width=6,
    ),
    lines(
        "Connections",
        """Open connections of all nodes, by protocol. Good: a number that matches your clients, and a few for each pair of
        nodes.""",
        "short",
        query(f"sum by (protocol) (varve_connections_open{{{NODES}}})", "{{protocol}}"),
    ),
    lines(
        "Connections, share of the limit",
        """Good: below 80 %. At 100 % the node rejects clients. Usually the cause is clients that open a connection for each
        request.""",
        "percentunit",
        query(
            f"sum by (instance) (varve_connections_open{{{NODES}}}) / max by (instance) (varve_connections_limit{{{NODES}}})",
            "{{instance}}",
        ),
        max=1,
    ),
    lines(
        "Rejected connections",
        """By reason. Good: near 0. handshake: the client has no valid certificate, or does not use TLS. limit: there are too many
        connections. silent, protocol: the other side is not a client, but for example a port scanner or the probe of a load
        balancer.""",
        "cps",
        per_second("varve_connections_refused_total", "reason", "{{reason}}"),
    ),
]

ERRORS_AND_SECURITY = [
    lines(
        "Errors by reason",
        """Requests, and batches of produce streams, that were answered with an error. docs/errors.md explains each reason. Good:
        only errors that your clients are known to cause. NO_LEADER, OVERLOADED, DISK_FULL, DATA_LOSS, STORAGE_STOPPED, DEADLINE
        and INTERNAL are caused by the cluster.""",
        "ops",
        per_second("varve_errors_total", "reason", "{{reason}}"),
        width=12,
    ),
    lines(
        "Errors by method",
        """The same errors by method. Good: only errors that your clients are known to cause. If a single method fails, check the
        clients that use it.""",
        "ops",
        per_second("varve_errors_total", "rpc_method", "{{rpc_method}}"),
        width=12,
    ),
    lines(
        "Days until certificates expire",
        """The certificate of each use that expires first, by node. crl is the list of revoked certificates. Good: more than 30
        days, or 7 for crl. Replace the files of old certificates; nodes load new ones without a restart.""",
        "d",
        query(f"min by (instance, use) (varve_certificate_not_after_seconds{{{NODES}}} - time()) / 86400", "{{use}}, {{instance}}"),
        thresholds=steps((None, RED), (7, ORANGE), (30, GREEN)),
    ),
    lines(
        "Denials by action",
        """Requests that the access control policy denied. Good: near 0. If the rate rises, the policy lacks a rule for a client,
        or the requests are attempts at unauthorized access. The log has subject, object and rule (target varve::audit).""",
        "ops",
        per_second("varve_authorization_decisions_total", "action", "{{action}}", where=NODES + ', decision="deny"'),
    ),
    lines(
        "Decisions of the policy",
        """Decisions of the access control policy. Good: proportional to the number of requests and batches. If there are
        requests, but nothing is allowed, check the policy.""",
        "ops",
        per_second("varve_authorization_decisions_total", "decision", "{{decision}}"),
    ),
]

ROWS = [
    ("Health", HEALTH),
    ("Nodes and leaders", NODES_AND_LEADERS),
    ("Produce and consume", TRAFFIC),
    ("Latency", LATENCY),
    ("Commit path", COMMIT_PATH),
    ("Replication", REPLICATION),
    ("Consumers", CONSUMERS),
    ("Disk", DISK),
    ("Memory, processors, files, connections", SATURATION),
    ("Errors and security", ERRORS_AND_SECURITY),
]


def variable(name, label, definition, *, chosen="All"):
    """A variable to select values of a label. "All" is `.*`, which also matches series without the label."""
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": DATASOURCE,
        "query": {"query": definition, "refId": "StandardVariableQuery", "qryType": 1},
        "definition": definition,
        "includeAll": True,
        "allValue": ".*",
        "multi": True,
        "current": {"selected": True, "text": [chosen], "value": ["$__all"]},
        "options": [],
        "refresh": 2,
        "regex": "",
        "sort": 1,
        "hide": 0,
        "skipUrlSync": False,
    }


VARIABLES = [
    {
        "name": "datasource",
        "label": "Prometheus",
        "type": "datasource",
        "query": "prometheus",
        "current": {},
        "options": [],
        "includeAll": False,
        "multi": False,
        "refresh": 1,
        "regex": "",
        "hide": 0,
        "skipUrlSync": False,
    },
    variable("job", "Job", "label_values(varve_build_info, job)"),
    variable("cluster", "Cluster", 'label_values(varve_build_info{job=~"$job"}, cluster)'),
    variable("instance", "Node", 'label_values(varve_build_info{job=~"$job", cluster=~"$cluster"}, instance)'),
    variable("topic", "Topic", f"label_values(varve_topic_size_bytes{{{NODES}}}, topic)"),
]


def arrange(rows):
    """Returns all panels with ids and positions: from left to right, with a new line when one is full."""
    panels, y = [], 0
    for title, members in rows:
        panels.append({"type": "row", "title": title, "collapsed": False, "panels": [], "gridPos": {"x": 0, "y": y, "w": WIDTH, "h": 1}})
        y, x, line = y + 1, 0, 0
        for member in members:
            place = member["gridPos"]
            if x + place["w"] > WIDTH:
                y, x, line = y + line, 0, 0
            place["x"], place["y"] = x, y
            x, line = x + place["w"], max(line, place["h"])
            panels.append(member)
        y += line
    for number, each in enumerate(panels, 1):
        each["id"] = number
    return panels


def dashboard():
    return {
        "id": None,
        "uid": "varve",
        "title": "Varve",
        "description": "Each panel has its normal value, and what to do otherwise. docs/alerts.md explains the alerts.",
        "tags": ["varve"],
        "schemaVersion": 41,
        "version": 1,
        "editable": True,
        "graphTooltip": 1,
        "timezone": "",
        "weekStart": "",
        "refresh": "30s",
        "fiscalYearStartMonth": 0,
        "liveNow": False,
        "preload": False,
        "time": {"from": "now-3h", "to": "now"},
        "timepicker": {},
        "annotations": {"list": []},
        "links": [],
        "templating": {"list": VARIABLES},
        "panels": arrange(ROWS),
    }


def rules(board):
    """Returns all expressions as recording rules, in JSON, which is also valid YAML."""
    targets = [target for each in board["panels"] for target in each.get("targets", [])]
    exprs = [target["expr"].replace("$__rate_interval", "5m") for target in targets]
    named = [{"record": f"dashboard:expression:{n}", "expr": expr} for n, expr in enumerate(exprs)]
    return json.dumps({"groups": [{"name": "dashboard", "rules": named}]}, indent=1)


def main(arguments):
    board = dashboard()
    text = json.dumps(board, indent=2) + "\n"
    if arguments == ["--rules"]:
        print(rules(board))
    elif arguments == ["--check"]:
        if FILE.read_text() != text:
            sys.exit(f"{FILE} is not up to date: run deploy/grafana/dashboard.py")
    elif not arguments:
        FILE.write_text(text)
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
