{{- include "redraft.checkTlsIsUnchanged" . }}
{{- $name := include "redraft.name" . }}
{{- $selector := include "redraft.nodeSelector" . | fromYaml }}
{{- $decrypts := and .Values.settings.restore_from .Values.backup.identitySecret }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "redraft.metadata" (list . "node" "") | nindent 2 }}
  annotations:
    redraft/replicas: {{ toJson .Values.replicas | quote }}
    redraft/tls: {{ .Values.tls.enabled | quote }}
spec:
  replicas: {{ include "redraft.replicas" . }}
  serviceName: {{ $name }}-nodes
  # No pod is ready without a majority, so none may wait for another to be ready.
  podManagementPolicy: Parallel
  # This selector can't be changed. It may match other clusters, as a StatefulSet owns only pods of its name.
  selector:
    matchLabels: {{ include "redraft.selector" (list . "node") | fromYaml | toJson }}
  # Nothing in the template depends on the number of pods, so that scaling restarts none.
  template:
    metadata:
      labels: {{ merge (dict "redraft/cluster" $name) $selector .Values.podLabels | toJson }}
      # The settings are part of the template: a mistake in them reaches one pod, and the update stops there.
      annotations: {{ set (deepCopy .Values.podAnnotations) "redraft/settings" (include "redraft.settings" .) | toJson }}
    spec:
      {{- include "redraft.podSpec" . | nindent 6 }}
      serviceAccountName: {{ $name | quote }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        podAntiAffinity:
          {{- $sameHost := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $sameHost }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $sameHost }}}]
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if and (eq .Values.spread.zones "required") .Values.spread.minZones }}
          # The skew counts only zones that have a suitable node, so it alone would allow a single zone.
          minDomains: {{ int .Values.spread.minZones }}
          {{- end }}
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{ toJson $selector }}
      containers:
        - name: redraft
          {{- include "redraft.container" . | nindent 10 }}
          args:
            - pod
            - --name=$(POD_NAME)
            - --namespace=$(POD_NAMESPACE)
            - --node=$(NODE_NAME)
            - {{ printf "--address=%s-{ordinal}.%s:6379" $name (include "redraft.nodesDomain" .) | quote }}
            {{- range .Values.locality }}
            - {{ printf "--locality-label=%s=%s" .tier .label | quote }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: REDRAFT_CONFIG, value: /etc/redraft/settings/redraft.toml}
            # The root of a volume belongs to root, and may have other files.
            - {name: REDRAFT_DIR, value: /data/node}
            - {name: TMPDIR, value: /tmp}
            # Without REDRAFT_LISTEN, a pod listens on port 6379 of all its IPv4 and IPv6 addresses.
            - {name: REDRAFT_HTTP_PORT, value: "9121"}
            - {name: REDRAFT_CLUSTER_SECRET_FILE, value: /etc/redraft/cluster/secret}
            {{- if .Values.clusterSecret.otherKey }}
            - {name: REDRAFT_CLUSTER_OTHER_SECRET_FILE, value: /etc/redraft/cluster/other-secret}
            {{- end }}
            {{- if .Values.password.enabled }}
            - {name: REDRAFT_REQUIREPASS_FILE, value: /etc/redraft/password/password}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: REDRAFT_TLS_PORT, value: "6379"}
            - {name: REDRAFT_HTTPS_PORT, value: "9122"}
            - {name: REDRAFT_PLAIN_PORTS, value: "no"}
            - {name: REDRAFT_TLS_CLUSTER, value: "yes"}
            - {name: REDRAFT_TLS_CERT_FILE, value: /etc/redraft/tls/tls.crt}
            - {name: REDRAFT_TLS_KEY_FILE, value: /etc/redraft/tls/tls.key}
            - {name: REDRAFT_TLS_CA_CERT_FILE, value: /etc/redraft/tls/ca.crt}
            {{- end }}
            {{- if $decrypts }}
            - {name: REDRAFT_RESTORE_IDENTITY, value: /etc/redraft/identity/identity}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- if include "redraft.nodesUseBucket" . }}
          {{- include "redraft.bucketEnv" .Values.backup | indent 10 }}
          {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: primary, containerPort: 7379}
            - {name: replica, containerPort: 8379}
            - {name: peer, containerPort: 16379}
            - {name: http, containerPort: 9121}
            {{- if .Values.tls.enabled }}
            - {name: https, containerPort: 9122}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: {{ div (add1 .Values.startupSeconds) 2 }}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 12
            # A node that hangs has nothing to hand over.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz/node, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/redraft/settings, readOnly: true}
            - {name: cluster, mountPath: /etc/redraft/cluster, readOnly: true}
            {{- include "redraft.mounts" . | nindent 12 }}
            {{- if $decrypts }}
            - {name: identity, mountPath: /etc/redraft/identity, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: settings
          downwardAPI:
            items: [{path: redraft.toml, fieldRef: {fieldPath: "metadata.annotations['redraft/settings']"}}]
        - name: cluster
          secret:
            secretName: {{ include "redraft.clusterSecret" . | quote }}
            items:
              - {key: {{ .Values.clusterSecret.key | quote }}, path: secret}
              {{- with .Values.clusterSecret.otherKey }}
              - {key: {{ quote . }}, path: other-secret}
              {{- end }}
        {{- include "redraft.volumes" . | nindent 8 }}
        {{- if $decrypts }}
        {{- include "redraft.identityVolume" .Values.backup | nindent 8 }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
