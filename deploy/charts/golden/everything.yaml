---
# Source: varve/templates/networkpolicy.yaml
# The probes of the kubelet need no rule: a network policy never blocks traffic from the Kubernetes node of the pod, and the common network
# plugins (Calico, Cilium, kube-router, Antrea) follow this by default. If the probes fail with your plugin or host firewall, add the
# addresses of the Kubernetes nodes as an ipBlock to networkPolicy.extraIngress, for port 8402.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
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
    - from:
      - ipBlock:
          cidr: 192.0.2.0/24
      ports:
      - port: 8402
        protocol: TCP
---
# Source: varve/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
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
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
automountServiceAccountToken: false
---
# Source: varve/templates/acl.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-varve-acl
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
data:
  policy.csv: |
    # who does what
    p, admin, *, *
    p, writers, logs-*, produce
    g, alice, writers
  model.conf: |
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
---
# Source: varve/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
data:
  varve.yaml: |
    log-format: text
    tls-min-version: "1.2"
---
# Source: varve/templates/services.yaml
# Provides the DNS names of the nodes. It includes nodes that are not ready, because they must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: log-varve-headless
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
    varve/service: nodes
  annotations:
    owner: storage@example.com
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  ipFamilyPolicy: PreferDualStack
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
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
    varve/service: clients
  annotations:
    example.com/internal: "true"
    owner: storage@example.com
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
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
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: server
  annotations:
    owner: storage@example.com
    varve/certificates-mode: job
spec:
  serviceName: log-varve-headless
  replicas: 3
  # Starts all pods at once. After all have stopped, a node becomes ready only when a majority runs. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 2
  minReadySeconds: 15
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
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
        team: storage
        example.com/c: d
      annotations:
        # Restarts the pods when settings change. The server reloads the policy, certificates and keys without a restart.
        checksum/config: cdfbba942c95d57403f5512fbe3e05aa190c93cbf5f9d0e852da2aa5c1b2ae22
        example.com/a: b
    spec:
      serviceAccountName: log-varve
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
      imagePullSecrets:
        - name: registry
      priorityClassName: important
      nodeSelector:
        kubernetes.io/arch: amd64
      tolerations:
        - effect: NoSchedule
          key: log
          operator: Exists
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: server
          maxSkew: 1
          topologyKey: example.com/rack
          whenUnsatisfiable: DoNotSchedule
      containers:
        - name: varve
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
              value: "[::]"
            - name: VARVE_GOSSIP_ADVERTISE_ADDR
              # Gossip always uses the address of the pod, even if gRPC uses an external address.
              value: $(POD_IP)
            - name: VARVE_RPC_PORT
              value: "8400"
            - name: VARVE_ADVERTISE_ADDR
              value: $(POD_NAME).log-varve-headless.logs.svc.cluster.local:8400
            - name: VARVE_START_JOIN_ADDRS
              # This DNS name has the addresses of all nodes. The server resolves it again at each attempt to join.
              value: log-varve-headless.logs.svc.cluster.local:8401
            - name: VARVE_GOSSIP_KEY_FILE
              value: /etc/varve/gossip/gossip.key
            - name: VARVE_OPS_ADDR
              value: "[::]:8402"
            - name: VARVE_RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: VARVE_SERVER_TLS_CERT_FILE
              value: /etc/varve/tls/$(POD_NAME).pem
            - name: VARVE_SERVER_TLS_KEY_FILE
              value: /etc/varve/tls/$(POD_NAME)-key.pem
            - name: VARVE_SERVER_TLS_CA_FILE
              value: /etc/varve/tls/ca.pem
            - name: VARVE_ACL_POLICY_FILE
              value: /etc/varve/acl/policy.csv
            - name: VARVE_ACL_MODEL_FILE
              value: /etc/varve/acl/model.conf
            - name: VARVE_SERVER
              value: varve://$(POD_NAME).log-varve-headless.logs.svc.cluster.local:8400
            - name: VARVE_TLS_CA_FILE
              value: /etc/varve/admin/ca.pem
            - name: VARVE_TLS_CERT_FILE
              value: /etc/varve/admin/cert.pem
            - name: VARVE_TLS_KEY_FILE
              value: /etc/varve/admin/key.pem
            - name: RUST_BACKTRACE
              value: "1"
          envFrom:
            - secretRef: { name: "store-credentials" }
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
          resources:
            limits:
              cpu: "4"
              memory: 4Gi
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
            - mountPath: /extra
              name: extra
        - image: example.com/beside:1
          name: beside
      volumes:
        - name: config
          configMap:
            name: log-varve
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
            name: log-varve-acl
        - name: tls
          secret:
            secretName: log-varve-tls
            defaultMode: 0440
        - name: admin
          secret:
            secretName: log-varve-tls
            defaultMode: 0440
            items:
              - { key: ca.pem, path: ca.pem }
              - { key: admin.pem, path: cert.pem }
              - { key: admin-key.pem, path: key.pem }
        - emptyDir: {}
          name: extra
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: varve
          app.kubernetes.io/instance: log
        annotations:
          backup: "no"
      spec:
        accessModes:
          - ReadWriteOnce
        storageClassName: fast
        resources:
          requests:
            storage: 100Gi
---
# Source: varve/templates/init.yaml
# Creates the cluster on the first node. The other nodes find and join it. Changes nothing if the cluster exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: log-varve-init-f23410f3
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: init
  annotations:
    owner: storage@example.com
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
        team: storage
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
      imagePullSecrets:
        - name: registry
      nodeSelector:
        kubernetes.io/arch: amd64
      tolerations:
        - effect: NoSchedule
          key: log
          operator: Exists
      containers:
        -
          name: init
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
              value: varve://log-varve-0.log-varve-headless.logs.svc.cluster.local:8400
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
            secretName: log-varve-tls
            defaultMode: 0440
            items:
              - { key: ca.pem, path: ca.pem }
              - { key: admin.pem, path: cert.pem }
              - { key: admin-key.pem, path: key.pem }
---
# Source: varve/templates/backup.yaml
# Only sends requests. The servers write to the store, with their credentials.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: log-varve-backup
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: backup
  annotations:
    owner: storage@example.com
spec:
  schedule: "@daily"
  suspend: false
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A run that hangs must not block all later ones. The next run keeps what this one has uploaded.
      activeDeadlineSeconds: 43200
      template:
        metadata:
          labels:
            app.kubernetes.io/name: varve
            app.kubernetes.io/instance: log
            app.kubernetes.io/version: "0.1.0"
            app.kubernetes.io/managed-by: Helm
            helm.sh/chart: varve-0.1.0
            team: storage
            app.kubernetes.io/component: backup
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
          imagePullSecrets:
            - name: registry
          nodeSelector:
            kubernetes.io/arch: amd64
          tolerations:
            - effect: NoSchedule
              key: log
              operator: Exists
          # Old backups are deleted only after a new one is complete.
          initContainers:
            -
              name: backup
              image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
              imagePullPolicy: Always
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
                - backup
                - s3://backups/varve?endpoint=https://s3.example.com&region=north
              env:
                - name: VARVE_SERVER
                  value: varve://log-varve.logs.svc.cluster.local:8400
                - name: VARVE_TLS_CA_FILE
                  value: /etc/varve/admin/ca.pem
                - name: VARVE_TLS_CERT_FILE
                  value: /etc/varve/admin/cert.pem
                - name: VARVE_TLS_KEY_FILE
                  value: /etc/varve/admin/key.pem
              volumeMounts:
                - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
          containers:
            -
              name: prune
              image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
              imagePullPolicy: Always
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
                - backup
                - prune
                - s3://backups/varve?endpoint=https://s3.example.com&region=north
                - --keep
                - 90d
              env:
                - name: VARVE_SERVER
                  value: varve://log-varve.logs.svc.cluster.local:8400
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
                secretName: log-varve-tls
                defaultMode: 0440
                items:
                  - { key: ca.pem, path: ca.pem }
                  - { key: admin.pem, path: cert.pem }
                  - { key: admin-key.pem, path: key.pem }
---
# Source: varve/templates/certificates-job.yaml
# Creates a CA and the certificates before all other objects. `varve cert` writes them to files, and kubectl stores these in two Secrets:
# one for the nodes, and one with the key of the CA. Only this Job mounts the key, to continue after an earlier Job that failed.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: log-varve-certs
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: certificates
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "-10"
    owner: storage@example.com
automountServiceAccountToken: false
---
# Source: varve/templates/tests/cluster.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: log-varve-test
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "-1"
    owner: storage@example.com
data:
  lines: |
    a record from helm test
---
# Source: varve/templates/certificates-job.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: log-varve-certs
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: certificates
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "-10"
    owner: storage@example.com
rules:
  # `create` cannot be restricted to the name of an object. The Job cannot read, change or delete Secrets.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
---
# Source: varve/templates/certificates-job.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: log-varve-certs
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: certificates
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "-10"
    owner: storage@example.com
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: log-varve-certs
subjects:
  - kind: ServiceAccount
    name: log-varve-certs
    namespace: logs
---
# Source: varve/templates/tests/cluster.yaml
# `helm test`: checks that the cluster is healthy, appends a record, and reads it.
apiVersion: v1
kind: Pod
metadata:
  name: log-varve-test
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    owner: storage@example.com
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
  imagePullSecrets:
    - name: registry
  nodeSelector:
    kubernetes.io/arch: amd64
  tolerations:
    - effect: NoSchedule
      key: log
      operator: Exists
  initContainers:
    -
      name: healthy
      image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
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
          value: varve://log-varve.logs.svc.cluster.local:8400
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
      image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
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
      image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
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
        name: log-varve-test
    - name: admin
      secret:
        secretName: log-varve-tls
        defaultMode: 0440
        items:
          - { key: ca.pem, path: ca.pem }
          - { key: admin.pem, path: cert.pem }
          - { key: admin-key.pem, path: key.pem }
---
# Source: varve/templates/certificates-job.yaml
apiVersion: batch/v1
kind: Job
metadata:
  name: log-varve-certs
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    team: storage
    app.kubernetes.io/component: certificates
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-weight: "-5"
    owner: storage@example.com
spec:
  activeDeadlineSeconds: 600
  backoffLimit: 10
  template:
    metadata:
      labels:
        app.kubernetes.io/name: varve
        app.kubernetes.io/instance: log
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: varve-0.1.0
        team: storage
        app.kubernetes.io/component: certificates
    spec:
      # Restarted containers keep the files of the pod, so completed steps are not repeated.
      restartPolicy: OnFailure
      serviceAccountName: log-varve-certs
      automountServiceAccountToken: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: registry
      nodeSelector:
        kubernetes.io/arch: amd64
      tolerations:
        - effect: NoSchedule
          key: log
          operator: Exists
      initContainers:
        -
          name: authority
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
            - cert
            - init
            - --dir
            - /certs/made
            - --name
            - log-varve CA
            - --if-missing
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
        -
          name: node-0
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
            - cert
            - issue
            - --dir
            - /certs/made
            - --out
            - /certs/made
            - --valid
            - 730d
            - --if-missing
            - --server
            - log-varve-0
            - --cluster
            - log-varve-logs
            - --san
            - log-varve-0,log-varve-0.log-varve-headless,log-varve-0.log-varve-headless.logs,log-varve-0.log-varve-headless.logs.svc,log-varve-0.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
        -
          name: node-1
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
            - cert
            - issue
            - --dir
            - /certs/made
            - --out
            - /certs/made
            - --valid
            - 730d
            - --if-missing
            - --server
            - log-varve-1
            - --cluster
            - log-varve-logs
            - --san
            - log-varve-1,log-varve-1.log-varve-headless,log-varve-1.log-varve-headless.logs,log-varve-1.log-varve-headless.logs.svc,log-varve-1.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
        -
          name: node-2
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
            - cert
            - issue
            - --dir
            - /certs/made
            - --out
            - /certs/made
            - --valid
            - 730d
            - --if-missing
            - --server
            - log-varve-2
            - --cluster
            - log-varve-logs
            - --san
            - log-varve-2,log-varve-2.log-varve-headless,log-varve-2.log-varve-headless.logs,log-varve-2.log-varve-headless.logs.svc,log-varve-2.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
        -
          name: admin
          image: registry.example.com/varve:0.1.0@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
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
            - cert
            - issue
            - --dir
            - /certs/made
            - --out
            - /certs/made
            - --valid
            - 730d
            - --if-missing
            - --client
            - admin
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
        -
          name: save-ca
          image: registry.k8s.io/kubectl:v1.34.1
          imagePullPolicy: Always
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
            - create
            - secret
            - generic
            - log-varve-authority
            - --namespace=logs
            - --from-file=ca.pem=/certs/made/ca.pem
            - --from-file=ca-key.pem=/certs/made/ca-key.pem
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
      containers:
        -
          name: save-certificates
          image: registry.k8s.io/kubectl:v1.34.1
          imagePullPolicy: Always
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
            - create
            - secret
            - generic
            - log-varve-tls
            - --namespace=logs
            - --from-file=ca.pem=/certs/made/ca.pem
            - --from-file=admin.pem=/certs/made/admin.pem
            - --from-file=admin-key.pem=/certs/made/admin-key.pem
            - --from-file=log-varve-0.pem=/certs/made/log-varve-0.pem
            - --from-file=log-varve-0-key.pem=/certs/made/log-varve-0-key.pem
            - --from-literal=log-varve-0.addresses=log-varve-0,log-varve-0.log-varve-headless,log-varve-0.log-varve-headless.logs,log-varve-0.log-varve-headless.logs.svc,log-varve-0.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
            - --from-file=log-varve-1.pem=/certs/made/log-varve-1.pem
            - --from-file=log-varve-1-key.pem=/certs/made/log-varve-1-key.pem
            - --from-literal=log-varve-1.addresses=log-varve-1,log-varve-1.log-varve-headless,log-varve-1.log-varve-headless.logs,log-varve-1.log-varve-headless.logs.svc,log-varve-1.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
            - --from-file=log-varve-2.pem=/certs/made/log-varve-2.pem
            - --from-file=log-varve-2-key.pem=/certs/made/log-varve-2-key.pem
            - --from-literal=log-varve-2.addresses=log-varve-2,log-varve-2.log-varve-headless,log-varve-2.log-varve-headless.logs,log-varve-2.log-varve-headless.logs.svc,log-varve-2.log-varve-headless.logs.svc.cluster.local,log-varve,log-varve.logs,log-varve.logs.svc,log-varve.logs.svc.cluster.local,localhost,127.0.0.1,::1
          volumeMounts: [{"mountPath":"/certs","name":"certs"}]
      volumes:
        - name: certs
          emptyDir:
            medium: Memory
            sizeLimit: 8Mi
