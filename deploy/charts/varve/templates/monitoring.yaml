{{- $fullname := include "varve.fullname" . }}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "varve.metadata" (list . $fullname "server" dict .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  # The headless service also contains the nodes that are not ready.
  selector:
    matchLabels:
      {{- include "varve.selector" . | nindent 6 }}
      varve/service: nodes
  endpoints:
    - port: operations
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      scrapeTimeout: {{ .Values.serviceMonitor.scrapeTimeout }}
      relabelings:
        # The alerts look for jobs whose name contains varve. By default, this would be the name of the service.
        - targetLabel: job
          replacement: varve/{{ $fullname }}
      {{- with .Values.serviceMonitor.metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
{{- $groups := list }}
{{- range (.Files.Get "files/rules.yaml" | fromYaml).groups }}
{{- $rules := list }}
{{- range .rules }}
{{- if .record }}
{{- $rules = append $rules . }}
{{- else if not (has .alert $.Values.prometheusRule.disabled) }}
{{- $_ := set .annotations "runbook_url" (replace "docs/alerts.md" $.Values.prometheusRule.runbookUrl .annotations.runbook_url) }}
{{- $rules = append $rules (set . "labels" (merge (dict) $.Values.prometheusRule.alertLabels (.labels | default dict))) }}
{{- end }}
{{- end }}
{{- if $rules }}
{{- $groups = append $groups (dict "name" (printf "%s-%s" $fullname .name) "rules" $rules) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "varve.metadata" (list . $fullname "server" dict .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "varve.metadata" (list . (printf "%s-dashboard" $fullname) "server" .Values.dashboard.annotations .Values.dashboard.labels) | nindent 2 }}
data:
  {{ $fullname }}.json: |
    {{- .Files.Get "files/dashboard.json" | trim | nindent 4 }}
{{- end }}
