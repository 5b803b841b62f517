# A single node without encryption and without a volume.
replicas: 1
insecure: true
certificates:
  mode: none
gossip:
  existingSecret: existing-gossip
persistence:
  enabled: false
networkPolicy:
  enabled: false
podDisruptionBudget:
  enabled: false
rack:
  fromPodLabel: ""
backup:
  store: s3://backups
  keep: ""
  suspend: true
