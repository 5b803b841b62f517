# Certificates from cert-manager with a CA created by the chart, and monitoring with the Prometheus operator. The name lacks "varve", which
# the alerts look for.
fullnameOverride: log
certificates:
  mode: certManager
  nodes: 5
gossip:
  existingSecret: existing-gossip
serviceMonitor:
  enabled: true
  labels: { release: prometheus }
prometheusRule:
  enabled: true
  alertLabels: { team: storage }
  disabled: [VarveVersionsDiffer]
  runbookUrl: https://example.com/varve/alerts.html
dashboard:
  enabled: true
