{{- include "varve.check" . }}
{{- $fullname := include "varve.fullname" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "varve.metadata" (list . $fullname "server" (dict "varve/certificates-mode" .Values.certificates.mode)) | nindent 2 }}
spec:
  serviceName: {{ include "varve.headless" . }}
  replicas: {{ .Values.replicas }}
  # Starts all pods at once. After all have stopped, a node becomes ready only when a majority runs. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: {{ .Values.update.partition }}
  minReadySeconds: {{ .Values.update.minReadySeconds }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: {{ .Values.persistence.whenScaled }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "varve.servers" . | nindent 6 }}
  template:
    metadata:
      labels:
        # No version of the chart, because a new version alone should not restart the pods.
        {{- include "varve.servers" . | nindent 8 }}
        {{- with .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # Restarts the pods when settings change. The server reloads the policy, certificates and keys without a restart.
        checksum/config: {{ include (print $.Template.BasePath "/configmap.yaml") . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "varve.serviceAccount" . }}
      automountServiceAccountToken: false
      # Kubernetes would add variables for services. The server reads variables with the prefix VARVE_ as settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.shutdown.terminationGracePeriodSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "varve.servers" . | nindent 20 }}
        {{- end }}
      topologySpreadConstraints:
        {{- if .Values.topologySpreadConstraints }}
        {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "varve.servers" . | nindent 14 }}
        {{- end }}
      containers:
        - name: varve
          image: {{ include "varve.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [server]
          env:
            {{- include "varve.env" . | nindent 12 }}
            {{- include "varve.clientEnv" (list . (printf "varve://$(POD_NAME).%s:8400" (include "varve.domain" .))) | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.objectStorage.existingSecret }}
          envFrom:
            - secretRef: { name: {{ . | quote }} }
          {{- end }}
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
          {{- if gt (int .Values.shutdown.preStopSleepSeconds) 0 }}
          lifecycle:
            preStop:
              # Accepts requests until all services have removed the pod. On SIGTERM, the server transfers its leaderships, finishes its
              # requests and exits. It remains a member of the cluster.
              sleep:
                seconds: {{ .Values.shutdown.preStopSleepSeconds }}
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/varve }
            - { name: config, mountPath: /etc/varve/config, readOnly: true }
            - { name: gossip, mountPath: /etc/varve/gossip, readOnly: true }
            {{- if include "varve.secured" . }}
            - { name: acl, mountPath: /etc/varve/acl, readOnly: true }
            - { name: tls, mountPath: /etc/varve/tls, readOnly: true }
            - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
            {{- end }}
            {{- if .Values.certificates.crlConfigMap }}
            - { name: crl, mountPath: /etc/varve/crl, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ $fullname }}
        - name: gossip
          secret:
            secretName: {{ include "varve.gossipSecret" . }}
            # Readable for root and the group in fsGroup.
            defaultMode: 0440
            items:
              - { key: gossip.key, path: gossip.key }
        {{- if include "varve.secured" . }}
        # Mounted as a directory, because Kubernetes does not update files that are mounted with subPath.
        - name: acl
          configMap:
            name: {{ include "varve.aclConfigMap" . }}
        {{- include "varve.tlsVolume" . | nindent 8 }}
        {{- include "varve.adminVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.certificates.crlConfigMap }}
        - name: crl
          configMap:
            name: {{ . }}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- include "varve.selector" . | nindent 10 }}
        {{- with .Values.persistence.annotations }}
        annotations:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes:
          {{- toYaml .Values.persistence.accessModes | nindent 10 }}
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
