# All remaining values.
commonLabels: { team: storage }
commonAnnotations: { owner: storage@example.com }
image:
  repository: registry.example.com/varve
  tag: 0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  pullPolicy: Always
imagePullSecrets: [{ name: registry }]
config:
  log-format: text
  tls-min-version: 1.2
certificates:
  nodes: 3
gossip:
  existingSecret: existing-gossip
acl:
  policy: |
    # who does what
    p, admin, *, *
    p, writers, logs-*, produce
    g, alice, writers
  model: |
    [request_definition]
    r = sub, obj, act
    [policy_definition]
    p = sub, obj, act
    [role_definition]
    g = _, _
    [policy_effect]
    e = some(where (p.eft == allow))
    [matchers]
    m = g(r.sub, p.sub) && keyMatch(r.obj, p.obj) && (p.act == "*" || r.act == p.act)
persistence:
  size: 100Gi
  storageClass: fast
  annotations: { backup: "no" }
  whenDeleted: Delete
objectStorage:
  existingSecret: store-credentials
backup:
  store: s3://backups/varve?endpoint=https://s3.example.com&region=north
  schedule: "@daily"
  keep: 90d
service:
  type: LoadBalancer
  annotations: { example.com/internal: "true" }
  ipFamilyPolicy: PreferDualStack
bindAddress: "[::]"
shutdown:
  preStopSleepSeconds: 0
update:
  partition: 2
resources:
  limits: { cpu: "4", memory: 4Gi }
priorityClassName: important
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{ key: disk, operator: In, values: [ssd] }]
topologySpreadConstraints:
  - topologyKey: example.com/rack
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    labelSelector: { matchLabels: { app.kubernetes.io/component: server } }
nodeSelector: { kubernetes.io/arch: amd64 }
tolerations: [{ key: log, operator: Exists, effect: NoSchedule }]
podAnnotations: { example.com/a: b }
podLabels: { example.com/c: d }
extraEnv: [{ name: RUST_BACKTRACE, value: "1" }]
extraVolumes: [{ name: extra, emptyDir: {} }]
extraVolumeMounts: [{ name: extra, mountPath: /extra }]
extraContainers:
  - { name: beside, image: "example.com/beside:1" }
networkPolicy:
  extraIngress:
    - from: [{ ipBlock: { cidr: 192.0.2.0/24 } }]
      ports: [{ port: 8402, protocol: TCP }]
