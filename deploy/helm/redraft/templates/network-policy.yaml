{{- if (.Values.networkPolicy).enabled }}
{{- $release := omit (include "redraft.selector" (list . "node") | fromYaml) "app.kubernetes.io/component" }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redraft.metadata" (list . "node" "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "redraft.nodeSelector" . | fromYaml | toJson }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {{ toJson $release }}}
        {{- range .Values.networkPolicy.from }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
