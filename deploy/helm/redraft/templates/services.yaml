# For clients. Any ready pod serves all keys.
apiVersion: v1
kind: Service
metadata:
  {{- include "redraft.metadata" (list . "clients" "") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "redraft.nodeSelector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    {{- with int .Values.settings.sentinel_port }}
    - {name: sentinel, port: {{ . }}}
    {{- end }}
---
# Gives each pod its name, also before it is ready: nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "redraft.metadata" (list . "node" "-nodes") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "redraft.nodeSelector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379}
    - {name: primary, port: 7379}
    - {name: replica, port: 8379}
    - {name: peer, port: 16379}
    - {name: metrics, port: {{ .Values.tls.enabled | ternary 9122 9121 }}}
