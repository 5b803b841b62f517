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
    app.kubernetes.io/component: server
automountServiceAccountToken: false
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
    app.kubernetes.io/component: server
data:
  varve.yaml: |
    log-format: json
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
  name: log-varve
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
  name: log-varve
  namespace: logs
  labels:
    app.kubernetes.io/name: varve
    app.kubernetes.io/instance: log
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: varve-0.1.0
    app.kubernetes.io/component: server
  annotations:
    varve/certificates-mode: none
spec:
  serviceName: log-varve-headless
  replicas: 1
  # Starts all pods at once. After all have stopped, a node becomes ready only when a majority runs. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  minReadySeconds: 15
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
        checksum/config: 159a8aacc70d8283f6dce11db8f30d56bf7bbd878875b66d60d69107a0d2028e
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
              value: $(POD_NAME).log-varve-headless.logs.svc.cluster.local:8400
            - name: VARVE_BOOTSTRAP
              # A new pod is empty, and has no other node to join. The Job that creates the cluster does not run again.
              value: "true"
            - name: VARVE_GOSSIP_KEY_FILE
              value: /etc/varve/gossip/gossip.key
            - name: VARVE_OPS_ADDR
              value: "0.0.0.0:8402"
            - name: VARVE_INSECURE_SERVE_BEYOND_LOOPBACK
              value: "true"
            - name: VARVE_SERVER
              value: varve://$(POD_NAME).log-varve-headless.logs.svc.cluster.local:8400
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
        - name: data
          emptyDir: {}
---
# Source: varve/templates/init.yaml
# Creates the cluster on the first node. The other nodes find and join it. Changes nothing if the cluster exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: log-varve-init-adbcaf81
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
              value: varve://log-varve-0.log-varve-headless.logs.svc.cluster.local:8400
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
    app.kubernetes.io/component: backup
spec:
  schedule: "17 * * * *"
  suspend: true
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
          containers:
            -
              name: backup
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
                - backup
                - s3://backups
              env:
                - name: VARVE_SERVER
                  value: varve://log-varve.logs.svc.cluster.local:8400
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
  name: log-varve-test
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
          value: varve://log-varve.logs.svc.cluster.local:8400
      volumeMounts: &mounts
        - { name: records, mountPath: /records, readOnly: true }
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
        name: log-varve-test
