{{- if .Values.disruptionBudget.enabled }}
# Any two pods may hold the majority of a group, however large the cluster is.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "redraft.metadata" (list . "node" "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "redraft.nodeSelector" . | nindent 6 }}
{{- end }}
