{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "redraft.name" . }}
{{- $login := .Values.serviceMonitor.existingSecret }}
{{- $labels := include "redraft.labels" (list . "metrics") | fromYaml }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (dict) .Values.serviceMonitor.labels $labels | toJson }}
spec:
  # The headless Service, which also lists the pods that are not ready.
  selector:
    matchLabels:
      {{- include "redraft.selector" (list . "node") | nindent 6 }}
      redraft/cluster: {{ quote $name }}
  endpoints:
    - port: metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      # The alert rules and the dashboard expect one job for each cluster, whose name begins with redraft.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ printf "redraft/%s/%s" .Release.Namespace $name | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if $login }}
      basicAuth:
        username: {name: {{ quote $login }}, key: username}
        password: {name: {{ quote $login }}, key: password}
      {{- else if .Values.password.enabled }}
      basicAuth:
        username: {name: {{ $name }}-metrics, key: username}
        password: {name: {{ include "redraft.passwordSecret" . | quote }}, key: {{ quote .Values.password.key }}}
      {{- end }}
      {{- if .Values.tls.enabled }}
      {{- $tls := include "redraft.tlsSecret" . | quote }}
      scheme: https
      tlsConfig:
        serverName: {{ include "redraft.serviceHost" . | quote }}
        ca: {secret: {name: {{ $tls }}, key: ca.crt}}
        {{- if has (toString .Values.settings.tls_auth_clients) (list "yes" "true") }}
        cert: {secret: {name: {{ $tls }}, key: tls.crt}}
        keySecret: {name: {{ $tls }}, key: tls.key}
        {{- end }}
      {{- end }}
{{- if and .Values.password.enabled (not $login) }}
---
# A ServiceMonitor takes even the name of the user only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  {{- include "redraft.metadata" (list . "metrics" "-metrics") | nindent 2 }}
data: {username: {{ b64enc "default" }}}
{{- end }}
{{- end }}
