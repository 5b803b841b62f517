---
# Source: varve/templates/networkpolicy.yaml
# The probes of the kubelet need no rule: a network policy never blocks traffic from the Kubernetes node of the pod, and the common network
# plugins (Calico, Cilium, kube-router, Antrea) follow this by default. If the probes fail with your plugin or host firewall, add the
# addresses of the Kubernetes nodes as an ipBlock to networkPolicy.extraIngress, for port 8402.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: varve
      app.kubernetes.io/instance: log
      app.kubernetes.io/component: server
  policyTypes:
    - Ingress
  ingress:
    # Nodes. Only they can reach the port for gossip. They share port 8400 with clients, and the server distinguishes them by certificate.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: varve
              app.kubernetes.io/instance: log
              app.kubernetes.io/component: server
      ports:
        - { port: 8400, protocol: TCP }
        - { port: 8401, protocol: TCP }
        - { port: 8401, protocol: UDP }
    # Clients.
    - ports:
        - { port: 8400, protocol: TCP }
    # Metrics.
    - ports:
        - { port: 8402, protocol: TCP }
      from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
---
# Source: varve/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
spec:
  # Two nodes can already have a majority of the replicas of a partition, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: varve
      app.kubernetes.io/instance: log
      app.kubernetes.io/component: server
---
# Source: varve/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
automountServiceAccountToken: false
---
# Source: varve/templates/acl.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-acl
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
data:
  policy.csv: |
    p, admin, *, *
---
# Source: varve/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
data:
  varve.yaml: |
    log-format: json
---
# Source: varve/templates/monitoring.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-dashboard
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
    grafana_dashboard: "1"
data:
  log.json: |
    {
      "id": null,
      "uid": "varve",
      "title": "Varve",
      "description": "Each panel has its normal value, and what to do otherwise. docs/operations.md explains the alerts.",
      "tags": [
        "varve"
      ],
      "schemaVersion": 41,
      "version": 1,
      "editable": true,
      "graphTooltip": 1,
      "timezone": "",
      "weekStart": "",
      "refresh": "30s",
      "fiscalYearStartMonth": 0,
      "liveNow": false,
      "preload": false,
      "time": {
        "from": "now-3h",
        "to": "now"
      },
      "timepicker": {},
      "annotations": {
        "list": []
      },
      "links": [],
      "templating": {
        "list": [
          {
            "name": "datasource",
            "label": "Prometheus",
            "type": "datasource",
            "query": "prometheus",
            "current": {},
            "options": [],
            "includeAll": false,
            "multi": false,
            "refresh": 1,
            "regex": "",
            "hide": 0,
            "skipUrlSync": false
          },
          {
            "name": "job",
            "label": "Job",
            "type": "query",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": {
              "query": "label_values(varve_build_info, job)",
              "refId": "StandardVariableQuery",
              "qryType": 1
            },
            "definition": "label_values(varve_build_info, job)",
            "includeAll": true,
            "allValue": ".*",
            "multi": true,
            "current": {
              "selected": true,
              "text": [
                "All"
              ],
              "value": [
                "$__all"
              ]
            },
            "options": [],
            "refresh": 2,
            "regex": "",
            "sort": 1,
            "hide": 0,
            "skipUrlSync": false
          },
          {
            "name": "cluster",
            "label": "Cluster",
            "type": "query",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": {
              "query": "label_values(varve_build_info{job=~\"$job\"}, cluster)",
              "refId": "StandardVariableQuery",
              "qryType": 1
            },
            "definition": "label_values(varve_build_info{job=~\"$job\"}, cluster)",
            "includeAll": true,
            "allValue": ".*",
            "multi": true,
            "current": {
              "selected": true,
              "text": [
                "All"
              ],
              "value": [
                "$__all"
              ]
            },
            "options": [],
            "refresh": 2,
            "regex": "",
            "sort": 1,
            "hide": 0,
            "skipUrlSync": false
          },
          {
            "name": "instance",
            "label": "Node",
            "type": "query",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": {
              "query": "label_values(varve_build_info{job=~\"$job\", cluster=~\"$cluster\"}, instance)",
              "refId": "StandardVariableQuery",
              "qryType": 1
            },
            "definition": "label_values(varve_build_info{job=~\"$job\", cluster=~\"$cluster\"}, instance)",
            "includeAll": true,
            "allValue": ".*",
            "multi": true,
            "current": {
              "selected": true,
              "text": [
                "All"
              ],
              "value": [
                "$__all"
              ]
            },
            "options": [],
            "refresh": 2,
            "regex": "",
            "sort": 1,
            "hide": 0,
            "skipUrlSync": false
          },
          {
            "name": "topic",
            "label": "Topic",
            "type": "query",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": {
              "query": "label_values(varve_topic_size_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}, topic)",
              "refId": "StandardVariableQuery",
              "qryType": 1
            },
            "definition": "label_values(varve_topic_size_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}, topic)",
            "includeAll": true,
            "allValue": ".*",
            "multi": true,
            "current": {
              "selected": true,
              "text": [
                "All"
              ],
              "value": [
                "$__all"
              ]
            },
            "options": [],
            "refresh": 2,
            "regex": "",
            "sort": 1,
            "hide": 0,
            "skipUrlSync": false
          }
        ]
      },
      "panels": [
        {
          "type": "row",
          "title": "Health",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 0,
            "w": 24,
            "h": 1
          },
          "id": 1
        },
        {
          "type": "stat",
          "title": "Nodes up",
          "description": "Share of nodes that answer Prometheus. Good: 100 %. Otherwise find the missing node in the row Nodes and leaders, and start it. The end of its log has the reason.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 0,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "red",
                    "value": null
                  },
                  {
                    "color": "orange",
                    "value": 0.5
                  },
                  {
                    "color": "green",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(up{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / count(up{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": ""
            }
          ],
          "id": 2
        },
        {
          "type": "stat",
          "title": "Controller has a leader",
          "description": "1 while at least one node knows the leader of the controller. Good: 1. If it stays at 0 for more than a few seconds, the controller has lost a majority of its voters, or they cannot reach each other. `varve cluster members` lists them.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 4,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "red",
                    "value": null
                  },
                  {
                    "color": "green",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max(varve_raft_has_leader{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", group=\"controller\"})",
              "legendFormat": ""
            }
          ],
          "id": 3
        },
        {
          "type": "stat",
          "title": "Partitions without a leader",
          "description": "The highest number that any node reports. Good: 0. An election takes a second or two. If it takes longer, a majority of the replicas is down. `varve cluster health` names the partitions.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 8,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max(varve_partitions_leaderless{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": ""
            }
          ],
          "id": 4
        },
        {
          "type": "stat",
          "title": "Under-replicated partitions",
          "description": "Partitions with fewer live replicas than they should have; the highest number that any node reports. Good: 0, except during a restart. Start the missing node, or wait until other nodes have copies of its replicas.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 12,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "orange",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max(varve_partitions_under_replicated{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": ""
            }
          ],
          "id": 5
        },
        {
          "type": "stat",
          "title": "Failed health checks",
          "description": "Failed health checks on all nodes. Good: 0. The panel below shows which ones fail.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 16,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "count(varve_health{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"} == 0) or vector(0)",
              "legendFormat": ""
            }
          ],
          "id": 6
        },
        {
          "type": "stat",
          "title": "Damaged replicas",
          "description": "Replicas that are damaged or cannot be opened. Good: 0. If other replicas are intact, Varve replaces the damaged one with a copy. Check the disk of the node.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 20,
            "y": 1
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {},
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "green",
                    "value": null
                  },
                  {
                    "color": "red",
                    "value": 1
                  }
                ]
              }
            },
            "overrides": []
          },
          "options": {
            "colorMode": "background",
            "graphMode": "area",
            "justifyMode": "auto",
            "reduceOptions": {
              "calcs": [
                "lastNotNull"
              ],
              "fields": "",
              "values": false
            },
            "textMode": "auto"
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(varve_replicas_damaged{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": ""
            }
          ],
          "id": 7
        },
        {
          "type": "state-timeline",
          "title": "Health checks by node",
          "description": "Results of the health checks of each node. Good: always green. `started` fails until the node has found its cluster. If a check stays red, /readyz of the node has the reason.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "fillOpacity": 80,
                "lineWidth": 0
              },
              "mappings": [
                {
                  "type": "value",
                  "options": {
                    "1": {
                      "text": "ok",
                      "color": "green",
                      "index": 0
                    },
                    "0": {
                      "text": "failed",
                      "color": "red",
                      "index": 1
                    }
                  }
                }
              ]
            },
            "overrides": []
          },
          "options": {
            "alignValue": "left",
            "legend": {
              "displayMode": "list",
              "placement": "bottom",
              "showLegend": true
            },
            "mergeValues": true,
            "rowHeight": 0.8,
            "showValue": "never",
            "tooltip": {
              "mode": "single",
              "sort": "none"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "min by (instance, check) (varve_health{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}} {{check}}"
            }
          ],
          "id": 8
        },
        {
          "type": "timeseries",
          "title": "Leaderless and under-replicated partitions by node",
          "description": "The numbers that each node reports. Good: 0 on all nodes. If only one node reports many, that node is cut off from the others.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 5
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_partitions_leaderless{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "leaderless, reported by {{instance}}"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "max by (instance) (varve_partitions_under_replicated{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "under-replicated, reported by {{instance}}"
            }
          ],
          "id": 9
        },
        {
          "type": "row",
          "title": "Nodes and leaders",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 13,
            "w": 24,
            "h": 1
          },
          "id": 10
        },
        {
          "type": "state-timeline",
          "title": "Nodes that answer",
          "description": "Whether each node answered Prometheus. Good: always green, except during planned restarts.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 14
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "fillOpacity": 80,
                "lineWidth": 0
              },
              "mappings": [
                {
                  "type": "value",
                  "options": {
                    "1": {
                      "text": "up",
                      "color": "green",
                      "index": 0
                    },
                    "0": {
                      "text": "down",
                      "color": "red",
                      "index": 1
                    }
                  }
                }
              ]
            },
            "overrides": []
          },
          "options": {
            "alignValue": "left",
            "legend": {
              "displayMode": "list",
              "placement": "bottom",
              "showLegend": true
            },
            "mergeValues": true,
            "rowHeight": 0.8,
            "showValue": "never",
            "tooltip": {
              "mode": "single",
              "sort": "none"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (up{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 11
        },
        {
          "type": "state-timeline",
          "title": "Leader of the controller",
          "description": "Which node led the controller. Good: one node at a time, with few changes. The leader changes when its node restarts. If it changes without a restart, check the disk latency, processors and network of the nodes.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 14
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "fillOpacity": 80,
                "lineWidth": 0
              },
              "mappings": [
                {
                  "type": "value",
                  "options": {
                    "1": {
                      "text": "leads",
                      "color": "green",
                      "index": 0
                    },
                    "0": {
                      "text": "follows",
                      "color": "#80808040",
                      "index": 1
                    }
                  }
                }
              ]
            },
            "overrides": []
          },
          "options": {
            "alignValue": "left",
            "legend": {
              "displayMode": "list",
              "placement": "bottom",
              "showLegend": true
            },
            "mergeValues": true,
            "rowHeight": 0.8,
            "showValue": "never",
            "tooltip": {
              "mode": "single",
              "sort": "none"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_raft_is_leader{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", group=\"controller\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 12
        },
        {
          "type": "timeseries",
          "title": "Partitions led, by node",
          "description": "Good: about the same number on all nodes. After a restart, a node gets its leaderships back within some seconds. If a node leads nothing for longer, check its health and its lag as a follower.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 0,
            "y": 22
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_raft_is_leader{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", group=\"partitions\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 13
        },
        {
          "type": "timeseries",
          "title": "Leader changes",
          "description": "Leader changes per Raft group, as seen by the nodes. Good: 0, and one or two after a node was stopped or killed. Frequent changes mean that leaders do not answer in time: check processors, disk latency and the round trips between nodes.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 6,
            "y": 22
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (group) (increase(varve_raft_leader_changes_seen_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]) / (varve_raft_groups{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"} > 0))",
              "legendFormat": "{{group}}"
            }
          ],
          "id": 14
        },
        {
          "type": "timeseries",
          "title": "Groups without a known leader, by node",
          "description": "Raft groups whose leader the node does not know. Good: 0. If all nodes report some, a majority of the replicas is down. If only one node does, it is cut off from the others.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 12,
            "y": 22
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (varve_raft_groups{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"} - varve_raft_has_leader{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 15
        },
        {
          "type": "timeseries",
          "title": "Gossip members",
          "description": "Nodes by their state in gossip; the highest number that any node reports. Good: all alive, none failed. A failed node is down, or other nodes cannot reach its gossip port.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 18,
            "y": 22
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (state) (varve_gossip_members{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{state}}"
            }
          ],
          "id": 16
        },
        {
          "type": "timeseries",
          "title": "Uptime",
          "description": "Time since the start of each process. Good: always rising. If it falls to 0 again and again, the process keeps exiting. The end of its log has the reason.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 30
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (process_uptime_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 17
        },
        {
          "type": "timeseries",
          "title": "Nodes by version",
          "description": "Good: one version, or two during an upgrade.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 12,
            "y": 30
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "count by (version, revision) (varve_build_info{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{version}} {{revision}}"
            }
          ],
          "id": 18
        },
        {
          "type": "timeseries",
          "title": "Topics and partitions",
          "description": "Topics and partitions in the cluster. Good: as many as you created. Each partition has a cost, even if it is idle. Unlisted topics are missing in the panels by topic; raise metrics-topics-max to include them.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 18,
            "y": 30
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max(varve_topics{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "topics"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "max(varve_partitions{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "partitions"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "C",
              "range": true,
              "expr": "max(varve_topics_unlisted{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "unlisted topics"
            }
          ],
          "id": 19
        },
        {
          "type": "row",
          "title": "Produce and consume",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 38,
            "w": 24,
            "h": 1
          },
          "id": 20
        },
        {
          "type": "timeseries",
          "title": "Records",
          "description": "Records acknowledged to producers, and records sent to consumers. Good: the usual load. If both are 0, check errors and connections. If only produced records are 0, check whether partitions have leaders.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 39
          },
          "fieldConfig": {
            "defaults": {
              "unit": "recps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(rate(varve_produce_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "produced"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "sum(rate(varve_consume_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "consumed"
            }
          ],
          "id": 21
        },
        {
          "type": "timeseries",
          "title": "Bytes",
          "description": "Bytes acknowledged to producers and sent to consumers, as stored. Good: below the throughput of disks and network. Each replica writes the produced bytes once.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 39
          },
          "fieldConfig": {
            "defaults": {
              "unit": "Bps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(rate(varve_produce_bytes_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "produced"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "sum(rate(varve_consume_bytes_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "consumed"
            }
          ],
          "id": 22
        },
        {
          "type": "timeseries",
          "title": "Records per batch",
          "description": "Average number of records in a produced batch. Good: many, if the load is high. If it is near 1 at a high rate, let producers wait some milliseconds for more records.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 39
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(rate(varve_produce_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])) / sum(rate(varve_produce_batches_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "records per batch"
            }
          ],
          "id": 23
        },
        {
          "type": "timeseries",
          "title": "Produced records by topic",
          "description": "The ten topics with the highest rates. Good: the usual load. If a topic stops, check its producers.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 47
          },
          "fieldConfig": {
            "defaults": {
              "unit": "recps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, sum by (topic) (rate(varve_topic_produce_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}[$__rate_interval])))",
              "legendFormat": "{{topic}}"
            }
          ],
          "id": 24
        },
        {
          "type": "timeseries",
          "title": "Produced bytes by topic",
          "description": "The ten topics with the highest rates. Good: the usual load. If a topic fills the disk, reduce its retention or slow down its producers.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 47
          },
          "fieldConfig": {
            "defaults": {
              "unit": "Bps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, sum by (topic) (rate(varve_topic_produce_bytes_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}[$__rate_interval])))",
              "legendFormat": "{{topic}}"
            }
          ],
          "id": 25
        },
        {
          "type": "timeseries",
          "title": "Consumed records by topic",
          "description": "The ten topics with the highest rates. Each consumer of a topic counts. Good: at least the rate at which records are produced. If it stays lower, see the row Consumers.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 47
          },
          "fieldConfig": {
            "defaults": {
              "unit": "recps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, sum by (topic) (rate(varve_topic_consume_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}[$__rate_interval])))",
              "legendFormat": "{{topic}}"
            }
          ],
          "id": 26
        },
        {
          "type": "timeseries",
          "title": "Produced records by node",
          "description": "Records by the node that acknowledged them, which is the leader of the partition. Good: similar rates on all nodes. If one node has most of the load, it leads all busy partitions: use more partitions, or transfer a leadership.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 55
          },
          "fieldConfig": {
            "defaults": {
              "unit": "recps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (rate(varve_produce_records_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 27
        },
        {
          "type": "timeseries",
          "title": "Open streams",
          "description": "Open produce and consume streams. Good: a number that matches your producers and consumers. If it falls, clients have disconnected.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 55
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (kind) (varve_streams_open{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{kind}}"
            }
          ],
          "id": 28
        },
        {
          "type": "timeseries",
          "title": "Duplicate batches",
          "description": "Batches that a producer sent again although they were already appended. They are not appended twice. Good: near 0. Many duplicates mean that acknowledgements arrive too late.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 55
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(rate(varve_produce_duplicates_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "duplicate batches"
            }
          ],
          "id": 29
        },
        {
          "type": "row",
          "title": "Latency",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 63,
            "w": 24,
            "h": 1
          },
          "id": 30
        },
        {
          "type": "timeseries",
          "title": "Request duration, p50 by method",
          "description": "Median duration of requests, without streams. A Consume request that waits for new records includes the waiting time. Good: Produce takes about as long as the p50 of commits.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 64
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.50, sum by (rpc_method, le) (rate(rpc_server_call_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", rpc_method!~\".*Stream|.*/Watch.*|.*/Collect|.*Info\"}[$__rate_interval])))",
              "legendFormat": "p50 {{rpc_method}}"
            }
          ],
          "id": 31
        },
        {
          "type": "timeseries",
          "title": "Request duration, p99 by method",
          "description": "99 % of the requests were faster. Good: some tens of milliseconds for Produce. If it takes longer, the row Commit path shows the slow stage.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 64
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (rpc_method, le) (rate(rpc_server_call_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", rpc_method!~\".*Stream|.*/Watch.*|.*/Collect|.*Info\"}[$__rate_interval])))",
              "legendFormat": "p99 {{rpc_method}}"
            }
          ],
          "id": 32
        },
        {
          "type": "timeseries",
          "title": "Requests by method",
          "description": "Completed requests. A stream counts once, when it ends. A forwarded request counts on both nodes. Good: the usual load. Many requests of methods that start a session (InitProducer, GetServers, Watch) mean that clients reconnect again and again.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 64
          },
          "fieldConfig": {
            "defaults": {
              "unit": "reqps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (rpc_method) (rate(rpc_server_call_duration_seconds_count{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{rpc_method}}"
            }
          ],
          "id": 33
        },
        {
          "type": "timeseries",
          "title": "Requests by status",
          "description": "Completed requests by gRPC status. Good: nearly all OK or CANCELLED. A stream that its client ends has the status CANCELLED. The row Errors and security shows the reasons of the others.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 72
          },
          "fieldConfig": {
            "defaults": {
              "unit": "reqps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (rpc_response_status_code) (rate(rpc_server_call_duration_seconds_count{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{rpc_response_status_code}}"
            }
          ],
          "id": 34
        },
        {
          "type": "timeseries",
          "title": "Requests in progress",
          "description": "Open requests and streams. Good: a steady number. If it keeps rising, requests wait for a leader, a disk, or clients that do not read.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 72
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (rpc_method) (varve_rpc_active{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{rpc_method}}"
            }
          ],
          "id": 35
        },
        {
          "type": "row",
          "title": "Commit path",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 80,
            "w": 24,
            "h": 1
          },
          "id": 36
        },
        {
          "type": "timeseries",
          "title": "Commits",
          "description": "Time from the arrival of a batch at the leader to its answer. Good: a few milliseconds at p50, and less than 100 ms at p99.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 81
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.50, sum by (le) (rate(varve_commit_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p50"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (le) (rate(varve_commit_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99"
            }
          ],
          "id": 37
        },
        {
          "type": "timeseries",
          "title": "Stages of a commit, p50",
          "description": "Duration of each stage: queue (waiting for the proposer), append (writing to the leader's log), fsync (syncing that log), replicate (from the append until a majority has the batch), apply (until the batch is answered). Good: fsync and replicate take most of the time.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 81
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.50, sum by (stage, le) (rate(varve_commit_stage_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p50 {{stage}}"
            }
          ],
          "id": 38
        },
        {
          "type": "timeseries",
          "title": "Stages of a commit, p99",
          "description": "Good: no stage far above its p50. If queue or apply is slow, the processors are overloaded. If fsync is slow, check the leader's disk. If replicate is slow and fsync is not, check the disks of the followers and the network.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 81
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (stage, le) (rate(varve_commit_stage_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99 {{stage}}"
            }
          ],
          "id": 39
        },
        {
          "type": "timeseries",
          "title": "Commits, p99 by node",
          "description": "Commits by the node that led the partition. Good: similar values on all nodes. If one node is slower, check its disk and processors.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 89
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (instance, le) (rate(varve_commit_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99 {{instance}}"
            }
          ],
          "id": 40
        },
        {
          "type": "timeseries",
          "title": "Fsync, p99 by node",
          "description": "Duration of a file sync. Good: less than 10 ms on an SSD. Above 100 ms, commits and elections suffer: check whether other programs use the disk, and whether the volume is throttled.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 89
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (instance, le) (rate(varve_storage_fsync_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99 {{instance}}"
            }
          ],
          "id": 41
        },
        {
          "type": "timeseries",
          "title": "Entries made durable by one sync",
          "description": "How many entries share a file sync. Good: more entries at a higher load. This is how a slow disk can handle a high load.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 89
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.50, sum by (le) (rate(varve_storage_fsync_entries_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p50"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (le) (rate(varve_storage_fsync_entries_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "C",
              "range": true,
              "expr": "sum(rate(varve_storage_fsync_entries_sum{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])) / sum(rate(varve_storage_fsync_entries_count{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "mean"
            }
          ],
          "id": 42
        },
        {
          "type": "timeseries",
          "title": "File syncs by node",
          "description": "File syncs per second. Good: below the limit of the disk. At the limit, more entries share each sync.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 97
          },
          "fieldConfig": {
            "defaults": {
              "unit": "iops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (rate(varve_storage_fsync_duration_seconds_count{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 43
        },
        {
          "type": "timeseries",
          "title": "Batches waiting for the disk",
          "description": "Good: near 0, or steady. If the number keeps rising, the load is too high for the disk.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 97
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_storage_queue{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 44
        },
        {
          "type": "timeseries",
          "title": "Unanswered produce requests, share of the limit",
          "description": "Bytes of batches that are not answered yet, as a share of their limit. Good: far below 100 %. At the limit, produce streams wait, and single requests fail with OVERLOADED: check why commits are slow.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 97
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "max": 1,
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_produce_in_flight_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / max by (instance) (varve_produce_in_flight_limit_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 45
        },
        {
          "type": "row",
          "title": "Replication",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 105,
            "w": 24,
            "h": 1
          },
          "id": 46
        },
        {
          "type": "timeseries",
          "title": "Follower lag in time",
          "description": "How long each follower has been behind; the longest time of all its partitions. Followers that are up to date are not shown. Good: less than a second. After a restart, a follower catches up. If it does not, check its disk, network and processors.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 106
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (follower) (varve_replica_lag_duration_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "node {{follower}}"
            }
          ],
          "id": 47
        },
        {
          "type": "timeseries",
          "title": "Follower lag in entries",
          "description": "The ten followers that lack the most entries of a partition. Good: a few entries in transit. If the lag of one follower grows, check its disk, network and processors. If the lag of all followers of a partition grows, the leader sends too slowly.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 106
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, max by (topic, partition, follower) (varve_replica_lag{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}))",
              "legendFormat": "{{topic}}/{{partition}} on node {{follower}}"
            }
          ],
          "id": 48
        },
        {
          "type": "timeseries",
          "title": "Round trips between nodes, p99",
          "description": "Time until another node answers a message. Good: the round trip of the network and a file sync. If one node answers all others slowly, that node is slow. If one node gets slow answers from all others, check its network and processors.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 106
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "histogram_quantile(0.99, sum by (instance, peer, le) (rate(varve_raft_peer_round_trip_duration_seconds_bucket{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval])))",
              "legendFormat": "p99 {{instance}} to node {{peer}}"
            }
          ],
          "id": 49
        },
        {
          "type": "timeseries",
          "title": "Entries committed and applied",
          "description": "Committed and applied entries, as known to each node. Good: both rates are the same. If fewer entries are applied than committed, the processors are overloaded.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 114
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (rate(varve_raft_proposals_committed_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "committed, {{instance}}"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "sum by (instance) (rate(varve_raft_proposals_applied_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "applied, {{instance}}"
            }
          ],
          "id": 50
        },
        {
          "type": "timeseries",
          "title": "Proposals pending",
          "description": "Proposed batches that are neither committed nor rejected yet. Good: steady at a steady load. If the number rises, a majority of the replicas does not answer, or a disk is slow.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 114
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_raft_proposals_pending{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 51
        },
        {
          "type": "timeseries",
          "title": "Proposals failed",
          "description": "Proposed batches that were not committed, or whose outcome is unknown. Good: 0, and a few when a leader fails. If failures continue, leaders keep changing.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 114
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (rate(varve_raft_proposals_failed_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 52
        },
        {
          "type": "row",
          "title": "Consumers",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 122,
            "w": 24,
            "h": 1
          },
          "id": 53
        },
        {
          "type": "timeseries",
          "title": "Stream lag in time",
          "description": "How long consume streams have been behind; the ten longest times. Streams that are up to date are not shown. Good: less than a second for consumers that follow the end. Consumers that read old records are behind until they reach the end. If the lag rises, the consumer is slower than the producers. Records in network buffers count as received, so a paused consumer appears only when these buffers are full.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 123
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, max by (instance, topic, partition, stream) (varve_stream_lag_duration_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}) > 0)",
              "legendFormat": "{{topic}}/{{partition}} stream {{stream}} of {{instance}}"
            }
          ],
          "id": 54
        },
        {
          "type": "timeseries",
          "title": "Stream lag in records",
          "description": "The ten streams that lack the most records. Streams that are up to date are not shown. Good: a few records in transit. If the lag rises, the consumer is slower than the producers. A stream gets a new number when it is opened again.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 123
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, max by (instance, topic, partition, stream) (varve_stream_lag{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}) > 0)",
              "legendFormat": "{{topic}}/{{partition}} stream {{stream}} of {{instance}}"
            }
          ],
          "id": 55
        },
        {
          "type": "timeseries",
          "title": "Consumer group lag in time",
          "description": "Age of the oldest record that a consumer group has not committed, for the ten groups that are furthest behind. Good: a few seconds, because offsets are committed about once a second. If it rises, the group is too slow or has stopped. `varve group describe` shows its members.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 131
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, max by (consumer_group, topic) (varve_group_lag_duration_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}))",
              "legendFormat": "{{consumer_group}} in {{topic}}"
            }
          ],
          "id": 56
        },
        {
          "type": "timeseries",
          "title": "Consumer group lag in records",
          "description": "Records that a consumer group has not committed, for the ten groups that lack the most. Good: the records of a second or two. If it rises, add members, up to the number of partitions.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 131
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, max by (consumer_group, topic) (varve_group_lag{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}))",
              "legendFormat": "{{consumer_group}} in {{topic}}"
            }
          ],
          "id": 57
        },
        {
          "type": "timeseries",
          "title": "Commits and rebalances of consumer groups",
          "description": "Commits of offsets, and assignments of partitions to members, per second. Good: a steady rate of commits, and rebalances only when consumers start or stop. Many rebalances mean that consumers keep restarting, or send their heartbeats too late.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 131
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum(rate(varve_group_commits_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "commits"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "sum(rate(varve_group_rebalances_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "rebalances"
            }
          ],
          "id": 58
        },
        {
          "type": "row",
          "title": "Disk",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 139,
            "w": 24,
            "h": 1
          },
          "id": 59
        },
        {
          "type": "timeseries",
          "title": "Disk used",
          "description": "Used share of the disk with the data directory. Good: below 80 %, with space for the replicas of a lost node. Otherwise reduce the retention of topics, trim them, or enlarge the disk.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 140
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "max": 1,
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "1 - max by (instance) (varve_disk_available_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / max by (instance) (varve_disk_size_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 60
        },
        {
          "type": "timeseries",
          "title": "Disk available, and in a day",
          "description": "Free space now, and in a day at the rate of the last six hours. The estimate needs an hour of data. Good: the estimate is far above 0. If it is 0, the disk will be full within a day.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 140
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_disk_available_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "now, {{instance}}"
            },
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "B",
              "range": true,
              "expr": "clamp_min(max by (instance) ( predict_linear(varve_disk_available_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[6h], 86400) and varve_disk_available_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"} offset 1h ), 0)",
              "legendFormat": "in a day, {{instance}}"
            }
          ],
          "id": 61
        },
        {
          "type": "timeseries",
          "title": "Time until the disk is full",
          "description": "Estimate at the rate of the last minutes. Nothing is shown while the used space does not grow. Good: no value, or days. If only hours remain, free space now.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 140
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "min by (instance) (varve_disk_time_to_full_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 62
        },
        {
          "type": "state-timeline",
          "title": "Disk full",
          "description": "Red while a node rejects records because its disk is full. Good: green. The node accepts records again when there is space.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 148
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "fillOpacity": 80,
                "lineWidth": 0
              },
              "mappings": [
                {
                  "type": "value",
                  "options": {
                    "0": {
                      "text": "not full",
                      "color": "green",
                      "index": 0
                    },
                    "1": {
                      "text": "full",
                      "color": "red",
                      "index": 1
                    }
                  }
                }
              ]
            },
            "overrides": []
          },
          "options": {
            "alignValue": "left",
            "legend": {
              "displayMode": "list",
              "placement": "bottom",
              "showLegend": true
            },
            "mergeValues": true,
            "rowHeight": 0.8,
            "showValue": "never",
            "tooltip": {
              "mode": "single",
              "sort": "none"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (varve_disk_full{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 63
        },
        {
          "type": "timeseries",
          "title": "Stored bytes by topic",
          "description": "Bytes of the ten largest topics, including all replicas. Good: constant, once retention deletes old records. Otherwise set retention-bytes or retention-age for the topic.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 148
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "topk(10, sum by (topic) (varve_topic_size_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", topic=~\"$topic\"}))",
              "legendFormat": "{{topic}}"
            }
          ],
          "id": 64
        },
        {
          "type": "row",
          "title": "Memory, processors, files, connections",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 156,
            "w": 24,
            "h": 1
          },
          "id": 65
        },
        {
          "type": "timeseries",
          "title": "Memory",
          "description": "Used share of the memory limit. Good: below 80 %, and constant. At 100 % the system kills the process.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 0,
            "y": 157
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "max": 1,
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (process_memory_usage_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / max by (instance) (varve_memory_limit_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 66
        },
        {
          "type": "timeseries",
          "title": "Memory in bytes",
          "description": "Memory used by the process. Good: constant after the first hour. It depends on the number of partitions, connections and unanswered requests, not on the size of the log.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 6,
            "y": 157
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (process_memory_usage_bytes{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 67
        },
        {
          "type": "timeseries",
          "title": "Processors",
          "description": "Number of processors that the process uses. Good: less than it has. Requests use worker-threads threads, and disk writes have four more.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 12,
            "y": 157
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (rate(process_cpu_time_seconds_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 68
        },
        {
          "type": "timeseries",
          "title": "Open files",
          "description": "Open files and sockets, as a share of their limit. Good: below 80 %. Otherwise raise LimitNOFILE, or use fewer partitions or connections.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 6,
            "h": 8,
            "x": 18,
            "y": 157
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "max": 1,
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "max by (instance) (process_open_fds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / max by (instance) (varve_files_limit{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 69
        },
        {
          "type": "timeseries",
          "title": "Connections",
          "description": "Open connections of all nodes, by protocol. Good: a number that matches your clients, and a few for each pair of nodes.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 165
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (protocol) (varve_connections_open{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{protocol}}"
            }
          ],
          "id": 70
        },
        {
          "type": "timeseries",
          "title": "Connections, share of the limit",
          "description": "Good: below 80 %. At 100 % the node rejects clients. Usually the cause is clients that open a connection for each request.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 165
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "max": 1,
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (instance) (varve_connections_open{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}) / max by (instance) (varve_connections_limit{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"})",
              "legendFormat": "{{instance}}"
            }
          ],
          "id": 71
        },
        {
          "type": "timeseries",
          "title": "Rejected connections",
          "description": "By reason. Good: near 0. handshake: the client has no valid certificate, or does not use TLS. limit: there are too many connections. silent, protocol: the other side is not a client, but for example a port scanner or the probe of a load balancer.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 165
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (reason) (rate(varve_connections_refused_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{reason}}"
            }
          ],
          "id": 72
        },
        {
          "type": "row",
          "title": "Errors and security",
          "collapsed": false,
          "panels": [],
          "gridPos": {
            "x": 0,
            "y": 173,
            "w": 24,
            "h": 1
          },
          "id": 73
        },
        {
          "type": "timeseries",
          "title": "Errors by reason",
          "description": "Requests, and batches of produce streams, that were answered with an error. docs/errors.md explains each reason. Good: only errors that your clients are known to cause. NO_LEADER, OVERLOADED, DISK_FULL, DATA_LOSS, STORAGE_STOPPED, DEADLINE and INTERNAL are caused by the cluster.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 0,
            "y": 174
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (reason) (rate(varve_errors_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{reason}}"
            }
          ],
          "id": 74
        },
        {
          "type": "timeseries",
          "title": "Errors by method",
          "description": "The same errors by method. Good: only errors that your clients are known to cause. If a single method fails, check the clients that use it.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 12,
            "h": 8,
            "x": 12,
            "y": 174
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (rpc_method) (rate(varve_errors_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{rpc_method}}"
            }
          ],
          "id": 75
        },
        {
          "type": "timeseries",
          "title": "Days until certificates expire",
          "description": "The certificate of each use that expires first, by node. crl is the list of revoked certificates. Good: more than 30 days, or 7 for crl. Replace the files of old certificates; nodes load new ones without a restart.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 182
          },
          "fieldConfig": {
            "defaults": {
              "unit": "d",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "thresholds": {
                "mode": "absolute",
                "steps": [
                  {
                    "color": "red",
                    "value": null
                  },
                  {
                    "color": "orange",
                    "value": 7
                  },
                  {
                    "color": "green",
                    "value": 30
                  }
                ]
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "min by (instance, use) (varve_certificate_not_after_seconds{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"} - time()) / 86400",
              "legendFormat": "{{use}}, {{instance}}"
            }
          ],
          "id": 76
        },
        {
          "type": "timeseries",
          "title": "Denials by action",
          "description": "Requests that the access control policy denied. Good: near 0. If the rate rises, the policy lacks a rule for a client, or the requests are attempts at unauthorized access. The log has subject, object and rule (target varve::audit).",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 182
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (action) (rate(varve_authorization_decisions_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\", decision=\"deny\"}[$__rate_interval]))",
              "legendFormat": "{{action}}"
            }
          ],
          "id": 77
        },
        {
          "type": "timeseries",
          "title": "Decisions of the policy",
          "description": "Decisions of the access control policy. Good: proportional to the number of requests and batches. If there are requests, but nothing is allowed, check the policy.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 182
          },
          "fieldConfig": {
            "defaults": {
              "unit": "ops",
              "custom": {
                "drawStyle": "line",
                "fillOpacity": 5,
                "lineWidth": 1,
                "showPoints": "never",
                "spanNulls": false,
                "stacking": {
                  "mode": "none",
                  "group": "A"
                }
              },
              "min": 0
            },
            "overrides": []
          },
          "options": {
            "legend": {
              "calcs": [
                "lastNotNull",
                "max"
              ],
              "displayMode": "table",
              "placement": "bottom",
              "showLegend": true
            },
            "tooltip": {
              "mode": "multi",
              "sort": "desc"
            }
          },
          "targets": [
            {
              "datasource": {
                "type": "prometheus",
                "uid": "${datasource}"
              },
              "editorMode": "code",
              "refId": "A",
              "range": true,
              "expr": "sum by (decision) (rate(varve_authorization_decisions_total{job=~\"$job\", cluster=~\"$cluster\", instance=~\"$instance\"}[$__rate_interval]))",
              "legendFormat": "{{decision}}"
            }
          ],
          "id": 78
        }
      ]
    }
---
# Source: varve/templates/services.yaml
# Provides the DNS names of the nodes. It includes nodes that are not ready, because they must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: log-headless
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
    varve/service: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/component: server
  ports:
    - { name: grpc, port: 8400, targetPort: grpc }
    - { name: gossip, port: 8401, targetPort: gossip }
    - { name: gossip-udp, port: 8401, targetPort: gossip-udp, protocol: UDP }
    - { name: operations, port: 8402, targetPort: operations, appProtocol: http }
---
# Source: varve/templates/services.yaml
# For clients. It selects a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
    varve/service: clients
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/component: server
  ports:
    - { name: grpc, port: 8400, targetPort: grpc }
---
# Source: varve/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
  annotations:
    varve/certificates-mode: certManager
spec:
  serviceName: log-headless
  replicas: 3
  # Starts all pods at once. After all have stopped, a node becomes ready only when a majority runs. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  minReadySeconds: 15
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: varve
      app.kubernetes.io/instance: log
      app.kubernetes.io/component: server
  template:
    metadata:
      labels:
        # No version of the chart, because a new version alone should not restart the pods.
        app.kubernetes.io/name: varve
        app.kubernetes.io/instance: log
        app.kubernetes.io/component: server
      annotations:
        # Restarts the pods when settings change. The server reloads the policy, certificates and keys without a restart.
        checksum/config: 212d683f866205b5016a5adba578a6a43b8569d6fdcf1a7c6d2c8716118f0961
    spec:
      serviceAccountName: log
      automountServiceAccountToken: false
      # Kubernetes would add variables for services. The server reads variables with the prefix VARVE_ as settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: varve
                    app.kubernetes.io/instance: log
                    app.kubernetes.io/component: server
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: varve
              app.kubernetes.io/instance: log
              app.kubernetes.io/component: server
      containers:
        - name: varve
          image: varve:0.1.0
          imagePullPolicy: IfNotPresent
          args: [server]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: VARVE_CONFIG_FILE
              value: /etc/varve/config/varve.yaml
            - name: VARVE_DATA_DIR
              # A subdirectory, because the root of a volume can contain files of the file system, such as lost+found.
              value: /var/lib/varve/data
            - name: VARVE_NODE_NAME
              value: $(POD_NAME)
            - name: VARVE_BIND_ADDR
              # All addresses, because `kubectl port-forward` connects to localhost. Gossip uses port 8401.
              value: "0.0.0.0"
            - name: VARVE_GOSSIP_ADVERTISE_ADDR
              # Gossip always uses the address of the pod, even if gRPC uses an external address.
              value: $(POD_IP)
            - name: VARVE_RPC_PORT
              value: "8400"
            - name: VARVE_ADVERTISE_ADDR
              value: $(POD_NAME).log-headless.logs.svc.cluster.local:8400
            - name: VARVE_START_JOIN_ADDRS
              # This DNS name has the addresses of all nodes. The server resolves it again at each attempt to join.
              value: log-headless.logs.svc.cluster.local:8401
            - name: VARVE_GOSSIP_KEY_FILE
              value: /etc/varve/gossip/gossip.key
            - name: VARVE_OPS_ADDR
              value: "0.0.0.0:8402"
            - name: VARVE_RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: VARVE_SERVER_TLS_CERT_FILE
              value: /etc/varve/tls/$(POD_NAME)/tls.crt
            - name: VARVE_SERVER_TLS_KEY_FILE
              value: /etc/varve/tls/$(POD_NAME)/tls.key
            - name: VARVE_SERVER_TLS_CA_FILE
              value: /etc/varve/tls/$(POD_NAME)/ca.crt
            - name: VARVE_ACL_POLICY_FILE
              value: /etc/varve/acl/policy.csv
            - name: VARVE_SERVER
              value: varve://$(POD_NAME).log-headless.logs.svc.cluster.local:8400
            - name: VARVE_TLS_CA_FILE
              value: /etc/varve/admin/ca.pem
            - name: VARVE_TLS_CERT_FILE
              value: /etc/varve/admin/cert.pem
            - name: VARVE_TLS_KEY_FILE
              value: /etc/varve/admin/key.pem
          ports:
            - { name: grpc, containerPort: 8400 }
            - { name: gossip, containerPort: 8401 }
            - { name: gossip-udp, containerPort: 8401, protocol: UDP }
            - { name: operations, containerPort: 8402 }
          # A server that has not found its cluster after half an hour is restarted.
          startupProbe:
            httpGet: { path: /startupz, port: operations }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          # A server that waits for a majority still answers.
          livenessProbe:
            httpGet: { path: /livez, port: operations }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: operations }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            preStop:
              # Accepts requests until all services have removed the pod. On SIGTERM, the server transfers its leaderships, finishes its
              # requests and exits. It remains a member of the cluster.
              sleep:
                seconds: 5
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: data, mountPath: /var/lib/varve }
            - { name: config, mountPath: /etc/varve/config, readOnly: true }
            - { name: gossip, mountPath: /etc/varve/gossip, readOnly: true }
            - { name: acl, mountPath: /etc/varve/acl, readOnly: true }
            - { name: tls, mountPath: /etc/varve/tls, readOnly: true }
            - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
      volumes:
        - name: config
          configMap:
            name: log
        - name: gossip
          secret:
            secretName: existing-gossip
            # Readable for root and the group in fsGroup.
            defaultMode: 0440
            items:
              - { key: gossip.key, path: gossip.key }
        # Mounted as a directory, because Kubernetes does not update files that are mounted with subPath.
        - name: acl
          configMap:
            name: log-acl
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: log-0-tls
                  items:
                    - { key: tls.crt, path: log-0/tls.crt }
                    - { key: tls.key, path: log-0/tls.key }
                    - { key: ca.crt, path: log-0/ca.crt }
              - secret:
                  name: log-1-tls
                  items:
                    - { key: tls.crt, path: log-1/tls.crt }
                    - { key: tls.key, path: log-1/tls.key }
                    - { key: ca.crt, path: log-1/ca.crt }
              - secret:
                  name: log-2-tls
                  items:
                    - { key: tls.crt, path: log-2/tls.crt }
                    - { key: tls.key, path: log-2/tls.key }
                    - { key: ca.crt, path: log-2/ca.crt }
              - secret:
                  name: log-3-tls
                  items:
                    - { key: tls.crt, path: log-3/tls.crt }
                    - { key: tls.key, path: log-3/tls.key }
                    - { key: ca.crt, path: log-3/ca.crt }
              - secret:
                  name: log-4-tls
                  items:
                    - { key: tls.crt, path: log-4/tls.crt }
                    - { key: tls.key, path: log-4/tls.key }
                    - { key: ca.crt, path: log-4/ca.crt }
        - name: admin
          secret:
            secretName: log-admin-tls
            defaultMode: 0440
            items:
              - { key: ca.crt, path: ca.pem }
              - { key: tls.crt, path: cert.pem }
              - { key: tls.key, path: key.pem }
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: varve
          app.kubernetes.io/instance: log
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
---
# Source: varve/templates/init.yaml
# Creates the cluster on the first node. The other nodes find and join it. Changes nothing if the cluster exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: log-init-36a4f541
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: init
spec:
  # Retries until the node has started, however long that takes.
  backoffLimit: 1000000
  template:
    metadata:
      labels:
        app.kubernetes.io/name: varve
        app.kubernetes.io/instance: log
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: varve-0.1.0
        app.kubernetes.io/component: init
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        -
          name: init
          image: varve:0.1.0
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 128Mi }
          args:
            - cluster
            - init
            - --if-missing
          env:
            - name: VARVE_SERVER
              value: varve://log-0.log-headless.logs.svc.cluster.local:8400
            - name: VARVE_TLS_CA_FILE
              value: /etc/varve/admin/ca.pem
            - name: VARVE_TLS_CERT_FILE
              value: /etc/varve/admin/cert.pem
            - name: VARVE_TLS_KEY_FILE
              value: /etc/varve/admin/key.pem
          volumeMounts:
            - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
      volumes:
        - name: admin
          secret:
            secretName: log-admin-tls
            defaultMode: 0440
            items:
              - { key: ca.crt, path: ca.pem }
              - { key: tls.crt, path: cert.pem }
              - { key: tls.key, path: key.pem }
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-ca
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  isCA: true
  commonName: log CA
  secretName: log-ca
  duration: 87600h
  privateKey: { algorithm: ECDSA, size: 256 }
  issuerRef:
    name: log-self-signed
    kind: Issuer
    group: cert-manager.io
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-admin
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: admin
  secretName: log-admin-tls
  usages: [digital signature, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-0
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: log-0
  secretName: log-0-tls
  # Servers recognise the certificates of other nodes by this URI.
  uris:
    - varve://log-logs/node/log-0
  dnsNames:
    - log-0
    - log-0.log-headless
    - log-0.log-headless.logs
    - log-0.log-headless.logs.svc
    - log-0.log-headless.logs.svc.cluster.local
    - log
    - log.logs
    - log.logs.svc
    - log.logs.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
    - ::1
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-1
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: log-1
  secretName: log-1-tls
  # Servers recognise the certificates of other nodes by this URI.
  uris:
    - varve://log-logs/node/log-1
  dnsNames:
    - log-1
    - log-1.log-headless
    - log-1.log-headless.logs
    - log-1.log-headless.logs.svc
    - log-1.log-headless.logs.svc.cluster.local
    - log
    - log.logs
    - log.logs.svc
    - log.logs.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
    - ::1
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-2
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: log-2
  secretName: log-2-tls
  # Servers recognise the certificates of other nodes by this URI.
  uris:
    - varve://log-logs/node/log-2
  dnsNames:
    - log-2
    - log-2.log-headless
    - log-2.log-headless.logs
    - log-2.log-headless.logs.svc
    - log-2.log-headless.logs.svc.cluster.local
    - log
    - log.logs
    - log.logs.svc
    - log.logs.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
    - ::1
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-3
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: log-3
  secretName: log-3-tls
  # Servers recognise the certificates of other nodes by this URI.
  uris:
    - varve://log-logs/node/log-3
  dnsNames:
    - log-3
    - log-3.log-headless
    - log-3.log-headless.logs
    - log-3.log-headless.logs.svc
    - log-3.log-headless.logs.svc.cluster.local
    - log
    - log.logs
    - log.logs.svc
    - log.logs.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
    - ::1
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: log-4
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  commonName: log-4
  secretName: log-4-tls
  # Servers recognise the certificates of other nodes by this URI.
  uris:
    - varve://log-logs/node/log-4
  dnsNames:
    - log-4
    - log-4.log-headless
    - log-4.log-headless.logs
    - log-4.log-headless.logs.svc
    - log-4.log-headless.logs.svc.cluster.local
    - log
    - log.logs
    - log.logs.svc
    - log.logs.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
    - ::1
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  issuerRef:
    group: cert-manager.io
    kind: Issuer
    name: log-ca
---
# Source: varve/templates/certificates-certmanager.yaml
# A CA for this cluster only, because the servers accept every certificate that it signs.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: log-self-signed
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  selfSigned: {}
---
# Source: varve/templates/certificates-certmanager.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: log-ca
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: certificates
spec:
  ca:
    secretName: log-ca
---
# Source: varve/templates/monitoring.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
spec:
  groups:
    - name: log-varve.recorded
      rules:
      - expr: sum by (job, cluster, namespace) (rate(varve_produce_records_total[5m]))
        record: cluster:varve_produce_records:rate5m
      - expr: sum by (job, cluster, namespace) (rate(varve_produce_bytes_total[5m]))
        record: cluster:varve_produce_bytes:rate5m
      - expr: sum by (job, cluster, namespace) (rate(varve_consume_records_total[5m]))
        record: cluster:varve_consume_records:rate5m
      - expr: sum by (job, cluster, namespace) (rate(varve_consume_bytes_total[5m]))
        record: cluster:varve_consume_bytes:rate5m
      - expr: max by (job, cluster, namespace) (varve_partitions_leaderless)
        record: cluster:varve_partitions_leaderless:max
      - expr: max by (job, cluster, namespace) (varve_partitions_under_replicated)
        record: cluster:varve_partitions_under_replicated:max
      - expr: |-
          max by (job, cluster, namespace, group) (
            increase(varve_raft_leader_changes_seen_total[15m]) / (varve_raft_groups > 0)
          )
        record: cluster_group:varve_raft_leader_changes:increase15m_per_group
      - expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, rpc_method, le) (
            rate(rpc_server_call_duration_seconds_bucket{rpc_method!~".*Stream|.*/Watch.*|.*/Collect|.*Info"}[5m])
          ))
        record: cluster_method:rpc_server_call_duration_seconds:p99_rate5m
      - expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, pod, instance, le) (
            rate(varve_commit_duration_seconds_bucket[5m])
          ))
        record: instance:varve_commit_duration_seconds:p99_rate5m
      - expr: |-
          histogram_quantile(0.99, sum by (job, cluster, namespace, pod, instance, le) (
            rate(varve_storage_fsync_duration_seconds_bucket[5m])
          ))
        record: instance:varve_storage_fsync_duration_seconds:p99_rate5m
      - expr: |-
          sum by (job, cluster, namespace) (rate(varve_errors_total{
            reason=~"COMMIT_UNKNOWN|DATA_LOSS|DEADLINE|DISK_FULL|INTERNAL|NOT_INITIALIZED|NO_LEADER|OVERLOADED|STORAGE_STOPPED"
          }[5m]))
        record: cluster:varve_faults:rate5m
      - expr: |-
          cluster:varve_faults:rate5m / (
            cluster:varve_faults:rate5m
            + sum by (job, cluster, namespace) (rate(rpc_server_call_duration_seconds_count[5m]))
            + sum by (job, cluster, namespace) (rate(varve_produce_batches_total[5m]))
          )
        record: cluster:varve_faults:ratio_rate5m
      - expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_disk_available_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_disk_size_bytes)
        record: instance:varve_disk_available:ratio
      - expr: |-
          sum by (job, cluster, namespace, pod, instance) (process_memory_usage_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_memory_limit_bytes)
        record: instance:process_memory_usage:ratio
      - expr: |-
          sum by (job, cluster, namespace, pod, instance) (process_open_fds)
          / sum by (job, cluster, namespace, pod, instance) (varve_files_limit)
        record: instance:process_open_fds:ratio
      - expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_connections_open)
          / sum by (job, cluster, namespace, pod, instance) (varve_connections_limit)
        record: instance:varve_connections_open:ratio
      - expr: |-
          sum by (job, cluster, namespace, pod, instance) (varve_produce_in_flight_bytes)
          / sum by (job, cluster, namespace, pod, instance) (varve_produce_in_flight_limit_bytes)
        record: instance:varve_produce_in_flight:ratio
    - name: log-varve.nodes
      rules:
      - alert: VarveAbsent
        annotations:
          description: No job whose name contains varve has a target, so no other alert
            for Varve can fire. Check the targets and the name of the job.
          runbook_url: https://example.com/varve/operations.html#varveabsent
          summary: Prometheus has no targets for Varve.
        expr: absent(up{job=~".*varve.*"})
        for: 5m
        labels:
          severity: critical
          team: storage
      - alert: VarveMajorityDown
        annotations:
          description: '{{ $value }} nodes do not answer Prometheus. Partitions without
            a majority of their replicas accept no records.'
          runbook_url: https://example.com/varve/operations.html#varvemajoritydown
          summary: At least half of the nodes of {{ $labels.job }} are down.
        expr: |-
          count by (job, cluster, namespace) (up{job=~".*varve.*"} == 0)
          >= count by (job, cluster, namespace) (up{job=~".*varve.*"}) / 2
        for: 1m
        labels:
          severity: critical
          team: storage
      - alert: VarveMajorityNotReady
        annotations:
          description: '{{ $value }} nodes run, but have not been ready for three minutes.
            Partitions that need them for a majority accept no records.'
          runbook_url: https://example.com/varve/operations.html#varvemajoritynotready
          summary: At least half of the nodes of {{ $labels.job }} are not ready.
        expr: |-
          count by (job, cluster, namespace) (
            min by (job, cluster, namespace, pod, instance) (varve_health{check=~"started|connected|storage|current|serving"}) == 0
          )
          >= count by (job, cluster, namespace) (up{job=~".*varve.*"}) / 2
        for: 3m
        labels:
          severity: critical
          team: storage
      - alert: VarveNodeDown
        annotations:
          description: '{{ $labels.instance }} has not answered Prometheus for three minutes.
            The other nodes continue. After replacement-delay they create new copies of
            its replicas, if there are enough nodes.'
          runbook_url: https://example.com/varve/operations.html#varvenodedown
          summary: Node {{ $labels.instance }} is down.
        expr: up{job=~".*varve.*"} == 0
        for: 3m
        labels:
          severity: warning
          team: storage
      - alert: VarveNotHealthy
        annotations:
          description: '{{ $labels.instance }} runs, but its health check {{ $labels.check
            }} has failed for five minutes. The reason is at /readyz.'
          runbook_url: https://example.com/varve/operations.html#varvenothealthy
          summary: The health check {{ $labels.check }} of {{ $labels.instance }} fails.
        expr: min by (job, cluster, namespace, pod, instance, check) (varve_health) ==
          0
        for: 5m
        labels:
          severity: warning
          team: storage
      - alert: VarveRestartsOften
        annotations:
          description: The process of {{ $labels.instance }} exits again and again. The
            last lines of its log before each start have the reason.
          runbook_url: https://example.com/varve/operations.html#varverestartsoften
          summary: Node {{ $labels.instance }} was restarted {{ $value }} times within
            an hour.
        expr: max by (job, cluster, namespace, pod, instance) (resets(process_uptime_seconds[1h]))
          > 3
        labels:
          severity: warning
          team: storage
      - alert: VarveGossipMembersFailed
        annotations:
          description: Gossip has reported failed nodes for ten minutes. They are down,
            or the network between the nodes is interrupted.
          runbook_url: https://example.com/varve/operations.html#varvegossipmembersfailed
          summary: 'Nodes of {{ $labels.job }} that gossip cannot reach: {{ $value }}.'
        expr: max by (job, cluster, namespace) (varve_gossip_members{state="failed"})
          > 0
        for: 10m
        labels:
          severity: warning
          team: storage
    - name: log-varve.consensus
      rules:
      - alert: VarveControllerLeaderless
        annotations:
          description: Topics cannot be created or changed, nodes cannot join, and restarted
            nodes do not become ready. Partitions that have a majority continue.
          runbook_url: https://example.com/varve/operations.html#varvecontrollerleaderless
          summary: The controller of {{ $labels.job }} has no leader.
        expr: |-
          max by (job, cluster, namespace) (varve_raft_has_leader{group="controller"}) == 0
          and max by (job, cluster, namespace) (varve_raft_groups{group="controller"}) > 0
        for: 1m
        labels:
          severity: critical
          team: storage
      - alert: VarvePartitionsLeaderless
        annotations:
          description: They accept no records, and linearizable reads fail. An election
            takes a second or two, but these partitions have had no leader for a minute.
          runbook_url: https://example.com/varve/operations.html#varvepartitionsleaderless
          summary: 'Partitions of {{ $labels.job }} without a leader: {{ $value }}.'
        expr: max by (job, cluster, namespace) (varve_partitions_leaderless) > 0
        for: 1m
        labels:
          severity: critical
          team: storage
      - alert: VarveNodeWithoutLeader
        annotations:
          description: '{{ $labels.instance }} has replicas of these groups, but their
            leaders have not reached it for five minutes. If other nodes know the leaders,
            check the connections of this node.'
          runbook_url: https://example.com/varve/operations.html#varvenodewithoutleader
          summary: 'Raft groups whose leader {{ $labels.instance }} does not know: {{
            $value }}.'
        expr: sum by (job, cluster, namespace, pod, instance) (varve_raft_groups - varve_raft_has_leader)
          > 0
        for: 5m
        labels:
          severity: warning
          team: storage
      - alert: VarveManyLeaderChanges
        annotations:
          description: Each Raft group had {{ $value | humanize }} leader changes on average
            within 15 minutes. Each change stops writes to the group for about a second.
            Common causes are overloaded processors, a slow disk and a bad network.
          runbook_url: https://example.com/varve/operations.html#varvemanyleaderchanges
          summary: Leaders in {{ $labels.job }} ({{ $labels.group }}) change often.
        expr: cluster_group:varve_raft_leader_changes:increase15m_per_group > 5
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveProposalsFailed
        annotations:
          description: For ten minutes, some proposed batches were not committed, or their
            outcome is unknown. The current rate is {{ $value | humanize }} per second.
          runbook_url: https://example.com/varve/operations.html#varveproposalsfailed
          summary: '{{ $labels.job }} fails to commit batches.'
        expr: sum by (job, cluster, namespace) (rate(varve_raft_proposals_failed_total[5m]))
          > 0.1
        for: 10m
        labels:
          severity: warning
          team: storage
    - name: log-varve.replicas
      rules:
      - alert: VarveUnderReplicated
        annotations:
          description: They have had too few replicas for ten minutes, which is longer
            than a restart takes. They continue, but the loss of another replica can stop
            them.
          runbook_url: https://example.com/varve/operations.html#varveunderreplicated
          summary: 'Partitions of {{ $labels.job }} with too few live replicas: {{ $value
            }}.'
        expr: cluster:varve_partitions_under_replicated:max > 0
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveFollowerLags
        annotations:
          description: The node with the id {{ $labels.follower }} lacks records that
            the leader has. Until it has them, it cannot help to commit new records.
          runbook_url: https://example.com/varve/operations.html#varvefollowerlags
          summary: Node {{ $labels.follower }} is {{ $value | humanizeDuration }} behind
            the leader of a partition.
        expr: max by (job, cluster, namespace, follower) (varve_replica_lag_duration_seconds)
          > 30
        for: 5m
        labels:
          severity: warning
          team: storage
      - alert: VarveReplicasDamaged
        annotations:
          description: '{{ $labels.instance }} found damaged records, or could not open
            a replica. If other replicas are intact, Varve replaces the damaged one with
            a copy. The usual cause is a failing disk.'
          runbook_url: https://example.com/varve/operations.html#varvereplicasdamaged
          summary: 'Damaged replicas on {{ $labels.instance }}: {{ $value }}.'
        expr: max by (job, cluster, namespace, pod, instance) (varve_replicas_damaged)
          > 0
        for: 1m
        labels:
          severity: warning
          team: storage
    - name: log-varve.service
      rules:
      - alert: VarveFsyncSlow
        annotations:
          description: 1 % of the disk syncs take {{ $value | humanizeDuration }} or longer.
            Each commit waits for a sync on a majority of the replicas.
          runbook_url: https://example.com/varve/operations.html#varvefsyncslow
          summary: Disk syncs on {{ $labels.instance }} are slow.
        expr: instance:varve_storage_fsync_duration_seconds:p99_rate5m > 0.1
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveCommitSlow
        annotations:
          description: 1 % of the batches that {{ $labels.instance }} receives as leader
            are answered after {{ $value | humanizeDuration }} or later.
          runbook_url: https://example.com/varve/operations.html#varvecommitslow
          summary: Commits on {{ $labels.instance }} are slow.
        expr: instance:varve_commit_duration_seconds:p99_rate5m > 0.5
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveFaultsMany
        annotations:
          description: Only errors that clients cannot influence are counted, such as
            a missing leader, overload, a full disk or lost data.
          runbook_url: https://example.com/varve/operations.html#varvefaultsmany
          summary: '{{ $value | humanizePercentage }} of the requests to {{ $labels.job
            }} fail.'
        expr: cluster:varve_faults:ratio_rate5m > 0.05
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveStreamLags
        annotations:
          description: A consume stream of the topic {{ $labels.topic }} is this far behind
            the end of its partition. This is normal for consumers that read old records
            on purpose.
          runbook_url: https://example.com/varve/operations.html#varvestreamlags
          summary: A gRPC consumer of {{ $labels.topic }} is {{ $value | humanizeDuration
            }} behind.
        expr: max by (job, cluster, namespace, topic) (varve_stream_lag_duration_seconds)
          > 300
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveGroupLags
        annotations:
          description: The oldest record of the topic {{ $labels.topic }} that the group
            has not committed has waited for this time. The group is too slow, or has
            stopped.
          runbook_url: https://example.com/varve/operations.html#varvegrouplags
          summary: Consumer group {{ $labels.consumer_group }} is {{ $value | humanizeDuration
            }} behind in {{ $labels.topic }}.
        expr: max by (job, cluster, namespace, consumer_group, topic) (varve_group_lag_duration_seconds)
          > 300
        for: 10m
        labels:
          severity: warning
          team: storage
    - name: log-varve.saturation
      rules:
      - alert: VarveDiskFull
        annotations:
          description: Servers with space take over the leadership of its partitions.
            If there are none, new records are rejected (DISK_FULL). Reads work.
          runbook_url: https://example.com/varve/operations.html#varvediskfull
          summary: The disk of {{ $labels.instance }} is full.
        expr: max by (job, cluster, namespace, pod, instance) (varve_disk_full) == 1
        for: 1m
        labels:
          severity: critical
          team: storage
      - alert: VarveDiskFullSoon
        annotations:
          description: This estimate uses the rate of the last minutes. Less than 20 %
            of the disk is free.
          runbook_url: https://example.com/varve/operations.html#varvediskfullsoon
          summary: The disk of {{ $labels.instance }} will be full in {{ $value | humanizeDuration
            }}.
        expr: |-
          min by (job, cluster, namespace, pod, instance) (varve_disk_time_to_full_seconds) < 3600
          and instance:varve_disk_available:ratio < 0.2
        for: 10m
        labels:
          severity: critical
          team: storage
      - alert: VarveDiskFullWithinADay
        annotations:
          description: This estimate uses the rate of the last six hours. Less than half
            of the disk is free.
          runbook_url: https://example.com/varve/operations.html#varvediskfullwithinaday
          summary: The disk of {{ $labels.instance }} will be full within a day.
        expr: |-
          min by (job, cluster, namespace, pod, instance) (predict_linear(varve_disk_available_bytes[6h], 86400)) < 0
          and instance:varve_disk_available:ratio < 0.5
        for: 1h
        labels:
          severity: warning
          team: storage
      - alert: VarveDiskLow
        annotations:
          description: If another node is lost, there may be no space for its replicas.
          runbook_url: https://example.com/varve/operations.html#varvedisklow
          summary: Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance
            }} is free.
        expr: instance:varve_disk_available:ratio < 0.1
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveMemoryHigh
        annotations:
          description: The system kills the process when it reaches the limit.
          runbook_url: https://example.com/varve/operations.html#varvememoryhigh
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its
            memory limit.'
        expr: instance:process_memory_usage:ratio > 0.9
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveFilesHigh
        annotations:
          description: When none is left, the node cannot open segments or accept connections.
          runbook_url: https://example.com/varve/operations.html#varvefileshigh
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its
            file descriptors.'
        expr: instance:process_open_fds:ratio > 0.8
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveConnectionsHigh
        annotations:
          description: At the limit, it rejects clients. Some connections are reserved
            for other nodes.
          runbook_url: https://example.com/varve/operations.html#varveconnectionshigh
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its
            connection limit.'
        expr: instance:varve_connections_open:ratio > 0.8
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveInFlightHigh
        annotations:
          description: At the limit, produce streams wait, and single produce requests
            fail with OVERLOADED.
          runbook_url: https://example.com/varve/operations.html#varveinflighthigh
          summary: Unanswered produce requests on {{ $labels.instance }} use {{ $value
            | humanizePercentage }} of their memory limit.
        expr: instance:varve_produce_in_flight:ratio > 0.45
        for: 10m
        labels:
          severity: warning
          team: storage
      - alert: VarveGroupShardFills
        annotations:
          description: A full shard refuses new groups and members.
          runbook_url: https://example.com/varve/operations.html#varvegroupshardfills
          summary: Shard {{ $labels.shard }} of the consumer groups fills up.
        expr: max by (job, cluster, namespace, shard) (varve_group_shard_usage_ratio)
          >= 0.8
        for: 5m
        labels:
          severity: warning
          team: storage
      - alert: VarveTopicsUnlisted
        annotations:
          description: There are more topics than metrics-topics-max. Totals include all
            topics.
          runbook_url: https://example.com/varve/operations.html#varvetopicsunlisted
          summary: 'Topics of {{ $labels.job }} without metrics of their own: {{ $value
            }}.'
        expr: max by (job, cluster, namespace) (varve_topics_unlisted) > 0
        for: 1h
        labels:
          severity: info
          team: storage
    - name: log-varve.security
      rules:
      - alert: VarveCertificateExpiresIn30Days
        annotations:
          description: New connections fail when it has expired. Nodes load a new certificate
            without a restart.
          runbook_url: https://example.com/varve/operations.html#varvecertificateexpiresin30days
          summary: The certificate {{ $labels.use }} of {{ $labels.instance }} expires
            in {{ $value | humanizeDuration }}.
        expr: |-
          min by (job, cluster, namespace, pod, instance, use) (varve_certificate_not_after_seconds{use!="crl"} - time())
          < 30 * 86400 >= 7 * 86400
        for: 1h
        labels:
          severity: warning
          team: storage
      - alert: VarveCertificateExpiresIn7Days
        annotations:
          description: New connections fail when it has expired, and the nodes lose their
            connections to each other. Nodes load a new certificate without a restart.
          runbook_url: https://example.com/varve/operations.html#varvecertificateexpiresin7days
          summary: The certificate {{ $labels.use }} of {{ $labels.instance }} expires
            in {{ $value | humanizeDuration }}.
        expr: |-
          min by (job, cluster, namespace, pod, instance, use) (varve_certificate_not_after_seconds{use!="crl"} - time())
          < 7 * 86400
        for: 10m
        labels:
          severity: critical
          team: storage
      - alert: VarveRevocationListExpires
        annotations:
          description: After that, nodes reject all certificates of its CA. Renew the
            list, and copy it to every node.
          runbook_url: https://example.com/varve/operations.html#varverevocationlistexpires
          summary: The list of revoked certificates on {{ $labels.instance }} expires
            in {{ $value | humanizeDuration }}.
        expr: |-
          min by (job, cluster, namespace, pod, instance) (varve_certificate_not_after_seconds{use="crl"} - time())
          < 7 * 86400
        for: 10m
        labels:
          severity: critical
          team: storage
      - alert: VarveDenialsMany
        annotations:
          description: The policy lacks a rule for a client, or the requests are attempts
            at unauthorized access. The log names the client (target varve::audit).
          runbook_url: https://example.com/varve/operations.html#varvedenialsmany
          summary: '{{ $labels.job }} denies {{ $labels.action }} {{ $value | humanize
            }} times per second.'
        expr: sum by (job, cluster, namespace, action) (rate(varve_authorization_decisions_total{decision="deny"}[5m]))
          > 1
        for: 5m
        labels:
          severity: warning
          team: storage
---
# Source: varve/templates/monitoring.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: log
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
    release: prometheus
spec:
  # The headless service also contains the nodes that are not ready.
  selector:
    matchLabels:
      app.kubernetes.io/name: varve
      app.kubernetes.io/instance: log
      varve/service: nodes
  endpoints:
    - port: operations
      path: /metrics
      interval: 15s
      scrapeTimeout: 10s
      relabelings:
        # The alerts look for jobs whose name contains varve. By default, this would be the name of the service.
        - targetLabel: job
          replacement: varve/log
---
# Source: varve/templates/tests/cluster.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-test
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "-1"
data:
  lines: |
    a record from helm test
---
# Source: varve/templates/tests/cluster.yaml
# `helm test`: checks that the cluster is healthy, appends a record, and reads it.
apiVersion: v1
kind: Pod
metadata:
  name: log-test
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  initContainers:
    -
      name: healthy
      image: varve:0.1.0
      imagePullPolicy: IfNotPresent
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      resources:
        requests: { cpu: 10m, memory: 32Mi }
        limits: { memory: 128Mi }
      args:
        - cluster
        - health
        - --wait=3m
      env: &env
        - name: VARVE_SERVER
          value: varve://log.logs.svc.cluster.local:8400
        - name: VARVE_TLS_CA_FILE
          value: /etc/varve/admin/ca.pem
        - name: VARVE_TLS_CERT_FILE
          value: /etc/varve/admin/cert.pem
        - name: VARVE_TLS_KEY_FILE
          value: /etc/varve/admin/key.pem
      volumeMounts: &mounts
        - { name: records, mountPath: /records, readOnly: true }
        - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
    -
      name: produce
      image: varve:0.1.0
      imagePullPolicy: IfNotPresent
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      resources:
        requests: { cpu: 10m, memory: 32Mi }
        limits: { memory: 128Mi }
      args:
        - produce
        - helm-test
        - /records/lines
      env: *env
      volumeMounts: *mounts
  containers:
    # Fails if there is no record within 30 seconds.
    -
      name: consume
      image: varve:0.1.0
      imagePullPolicy: IfNotPresent
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      resources:
        requests: { cpu: 10m, memory: 32Mi }
        limits: { memory: 128Mi }
      args:
        - consume
        - helm-test
        - --from
        - "-1"
        - --follow
        - -n
        - "1"
        - --idle-timeout
        - 30s
      env: *env
      volumeMounts: *mounts
  volumes:
    - name: records
      configMap:
        name: log-test
    - name: admin
      secret:
        secretName: log-admin-tls
        defaultMode: 0440
        items:
          - { key: ca.crt, path: ca.pem }
          - { key: tls.crt, path: cert.pem }
          - { key: tls.key, path: key.pem }
