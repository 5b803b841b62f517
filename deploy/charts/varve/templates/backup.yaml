{{- if .Values.backup.store }}
{{- $fullname := include "varve.fullname" . }}
{{- $backup := list "backup" .Values.backup.store }}
# Only sends requests. The servers write to the store, with their credentials.
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* The name of a CronJob has at most 52 characters. */}}
  {{- include "varve.metadata" (list . (printf "%s-backup" ($fullname | trunc 45 | trimSuffix "-")) "backup") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  suspend: {{ .Values.backup.suspend }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A run that hangs must not block all later ones. The next run keeps what this one has uploaded.
      activeDeadlineSeconds: 43200
      template:
        metadata:
          labels:
            {{- include "varve.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- include "varve.jobPod" . | nindent 10 }}
          {{- if .Values.backup.keep }}
          # Old backups are deleted only after a new one is complete.
          initContainers:
            - {{- include "varve.backupStep" (list . "backup" $backup) | nindent 14 }}
          containers:
            - {{- include "varve.backupStep" (list . "prune" (list "backup" "prune" .Values.backup.store "--keep" .Values.backup.keep)) | nindent 14 }}
          {{- else }}
          containers:
            - {{- include "varve.backupStep" (list . "backup" $backup) | nindent 14 }}
          {{- end }}
          {{- if include "varve.secured" . }}
          volumes:
            {{- include "varve.adminVolume" . | nindent 12 }}
          {{- end }}
{{- end }}

{{- /* A container of the CronJob: (list $ name args). */}}
{{- define "varve.backupStep" -}}
{{- $ := index . 0 -}}
{{ include "varve.command" . }}
env:
  {{- include "varve.clientEnv" (list $ (printf "varve://%s.%s.svc.%s:%d" (include "varve.fullname" $) $.Release.Namespace $.Values.clusterDomain (int $.Values.service.port))) | nindent 2 }}
{{- if include "varve.secured" $ }}
volumeMounts:
  - { name: admin, mountPath: /etc/varve/admin, readOnly: true }
{{- end }}
{{- end -}}
