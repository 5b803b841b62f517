# Values of the chart. Lines that begin with `# --` describe the value below them; deploy/charts/readme copies them to the README.
# values.schema.json rejects unknown and contradicting values.

# -- Number of servers. All of them hold replicas, and up to five vote in the controller. Before you lower it, [remove the servers from the cluster](#add-and-remove-servers)
replicas: 3
# -- Name of all objects; by default that of the release and the chart. Servers are named after it, so it cannot change while volumes exist
fullnameOverride: ""
# -- Domain of the Kubernetes cluster
clusterDomain: cluster.local
# -- Labels for all objects
commonLabels: {}
# -- Annotations for all objects
commonAnnotations: {}

image:
  # -- Repository of the image
  repository: varve
  # -- Tag of the image, also with a digest (`0.1.0@sha256:...`); by default the version of the chart
  tag: ""
  # -- Pull policy of the image
  pullPolicy: IfNotPresent
# -- Secrets to pull the image with
imagePullSecrets: []

# -- Settings of the servers, as in `docs/configuration.md`, except those that the chart sets
config: {}
# config:
#   default-partitions: 3
#   retention-age: 7d
#   log-level: info

certificates:
  # -- Source of the certificates: `job`, `certManager`, `csi`, `secret` or `none`, see [Certificates](#certificates)
  mode: job
  # -- `job`, `certManager`: number of servers to create certificates for. With a reserve, adding servers needs no new certificates
  nodes: 9
  # -- Additional host names and addresses of the servers
  extraSans: []
  # -- `secret`: a Secret with `ca.pem`, and `NAME.pem` and `NAME-key.pem` for each server and the client `admin`
  existingSecret: ""
  # -- A ConfigMap with revoked certificates in `crl.pem`; changes are loaded automatically
  crlConfigMap: ""
  job:
    # -- `job`: validity of the certificates, at most 5 years. They are not renewed automatically
    validFor: 730d
    # -- `job`: image with kubectl, which stores the certificates in Secrets
    kubectlImage: registry.k8s.io/kubectl:v1.34.1
  certManager:
    # -- `certManager`, `csi`: the issuer; by default the chart creates a CA. The issuer must write its CA to the Secrets (`ca.crt`)
    issuerName: ""
    # -- Kind of the issuer
    issuerKind: Issuer
    # -- API group of the issuer
    issuerGroup: cert-manager.io
    # -- Validity of the certificates
    duration: 2160h
    # -- Time before expiry at which certificates are renewed
    renewBefore: 720h
# -- Required for `certificates.mode: none`: everybody who can reach the servers can read, write and delete
insecure: false

gossip:
  # -- A Secret with the gossip key in `gossip.key`, from `varve gossip keygen`; by default the chart creates one. Required if manifests are rendered without access to the cluster (`helm template`, GitOps)
  existingSecret: ""

acl:
  # -- The access control policy. The chart uses the client `admin`, which needs all permissions. Changes take effect within two minutes
  policy: |
    p, admin, *, *
  # -- A custom Casbin model
  model: ""
  # -- A ConfigMap with `policy.csv`, which replaces `acl.policy`
  existingConfigMap: ""

persistence:
  # -- Store data on a volume for each server. Otherwise each new pod starts without data, and copies it from the others; a single server creates a new cluster. An upgrade then loses topics with one replica, and all data if there are fewer than three servers before or after it
  enabled: true
  # -- Size of each volume
  size: 20Gi
  # -- Storage class; by default that of the cluster. Use local or block storage with a reliable fsync
  storageClass: ""
  # -- Access modes of the volumes
  accessModes: [ReadWriteOnce]
  # -- Annotations of the volumes
  annotations: {}
  # -- What happens to the volumes when the StatefulSet is deleted
  whenDeleted: Retain
  # -- What happens to the volumes of removed servers
  whenScaled: Retain

objectStorage:
  # -- A Secret whose keys become environment variables of the servers, such as `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. For a role, use `serviceAccount.annotations`
  existingSecret: ""

backup:
  # -- Address of a store, such as `s3://company-backups/varve`. Creates a CronJob that [backs up the cluster](#backups) there
  store: ""
  # -- When the CronJob runs
  schedule: "17 * * * *"
  # -- After each backup, delete those that are older than this; `""` keeps all
  keep: 30d
  # -- Pause the CronJob, for example until a new cluster is restored
  suspend: false

rack:
  # -- Pod label that contains the rack. Kubernetes 1.35 and newer copies the zone there. Without this label, servers have no rack
  fromPodLabel: topology.kubernetes.io/zone

service:
  # -- Type of the service for clients
  type: ClusterIP
  # -- Port of the service
  port: 8400
  # -- Annotations of the service
  annotations: {}
  # -- IP families of all services; by default those of the cluster
  ipFamilyPolicy: ""

externalAccess:
  # -- Create a service for each pod, for clients outside of Kubernetes. Servers then use these addresses too
  enabled: false
  # -- Type of these services
  type: LoadBalancer
  # -- Domain in your DNS that has the name of each pod; clients connect to `POD.DOMAIN:PORT`
  domain: ""
  # -- Alternatively, the address (`HOST:PORT`) of each pod, in order
  addresses: []
  # -- Port of these services
  port: 8400
  # -- `NodePort`: the port of each pod, in order
  nodePorts: []
  # -- Annotations of each service; `{{ .pod }}` is the name of the pod, and `{{ .host }}` its host name
  annotations: {}
  # -- `Local` keeps traffic on the Kubernetes node that receives it
  externalTrafficPolicy: Local
  # -- IP ranges that can connect
  loadBalancerSourceRanges: []
  # -- Class of the load balancer
  loadBalancerClass: ""

# -- Address on which the servers listen; `[::]` if there is only IPv6
bindAddress: 0.0.0.0

shutdown:
  # -- Seconds for which a pod still accepts requests after it was removed from the services
  preStopSleepSeconds: 5
  # -- Seconds after which a stopping pod is killed
  terminationGracePeriodSeconds: 60

update:
  # -- Seconds for which a server must be ready before the next one is updated
  minReadySeconds: 15
  # -- Update only pods from this number on, to test a version
  partition: 0

podDisruptionBudget:
  # -- Allow only one server at a time to be evicted
  enabled: true

# -- Resources of a server. The memory limit must include 256 MiB for unanswered produce requests
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# -- Priority class of the pods
priorityClassName: ""
# -- Affinity; by default the servers run on different Kubernetes nodes if possible
affinity: {}
# -- Constraints; by default the servers are spread over the zones if possible
topologySpreadConstraints: []
# -- Node selector of the pods
nodeSelector: {}
# -- Tolerations of the pods
tolerations: []

# -- Annotations of the pods
podAnnotations: {}
# -- Labels of the pods
podLabels: {}
# -- Additional environment variables
extraEnv: []
# -- Additional volumes
extraVolumes: []
# -- Mounts of the additional volumes
extraVolumeMounts: []
# -- Additional containers
extraContainers: []

# -- Security context of the pods; meets the Pod Security Standard `restricted`
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# -- Security context of the containers
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

serviceAccount:
  # -- Create a service account. It has no permissions, and its token is not mounted
  create: true
  # -- Name of the service account; by default the name of the objects
  name: ""
  # -- Annotations of the service account
  annotations: {}

networkPolicy:
  # -- Create a network policy that allows only necessary connections
  enabled: true
  # -- Who can reach the port for clients, as NetworkPolicy peers; by default everybody, because TLS and the policy restrict access
  clients: []
  # -- Who can read metrics, which are not encrypted
  prometheus:
    - namespaceSelector: {}
      podSelector:
        matchLabels:
          app.kubernetes.io/name: prometheus
  # -- Additional rules for incoming connections
  extraIngress: []
  egress:
    # -- Restrict outgoing connections to other servers and DNS
    enabled: false
    # -- Additional rules for outgoing connections
    extra: []

serviceMonitor:
  # -- Create a ServiceMonitor for the Prometheus operator
  enabled: false
  # -- Scrape interval
  interval: 15s
  # -- Scrape timeout
  scrapeTimeout: 10s
  # -- Labels by which your Prometheus finds it
  labels: {}
  # -- Metric relabelings
  metricRelabelings: []

prometheusRule:
  # -- Create the alerts of `deploy/prometheus`. One release with them is enough for each Prometheus
  enabled: false
  # -- Labels by which your Prometheus finds them
  labels: {}
  # -- Additional labels of each alert
  alertLabels: {}
  # -- Names of alerts to omit
  disabled: []
  # -- Address of `docs/alerts.md`, to which the alerts link
  runbookUrl: docs/alerts.md

dashboard:
  # -- Create a ConfigMap with the dashboard for Grafana's sidecar
  enabled: false
  # -- Label by which the sidecar finds it
  labels:
    grafana_dashboard: "1"
  # -- Annotations, such as the folder
  annotations: {}
