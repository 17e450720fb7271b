{{/* What the pods of nodes, backups and the test have in common. */}}

{{- define "redraft.podSpec" -}}
enableServiceLinks: false
securityContext: {{ include "redraft.podSecurityContext" . }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "redraft.container" -}}
{{- with .Values.image }}
{{- $version := ternary (print "@" .digest) (print ":" (.tag | default $.Chart.AppVersion)) (not (empty .digest)) -}}
image: {{ print .repository $version | quote }}
imagePullPolicy: {{ .pullPolicy }}
{{- end }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{- define "redraft.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.password.enabled }}
- {name: password, mountPath: /etc/redraft/password, readOnly: true}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/redraft/tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "redraft.volumes" -}}
- {name: tmp, emptyDir: {}}
{{- if .Values.password.enabled }}
- name: password
  secret:
    secretName: {{ include "redraft.passwordSecret" . | quote }}
    items: [{key: {{ .Values.password.key | quote }}, path: password}]
{{- end }}
{{- if .Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "redraft.tlsSecret" . | quote }}
    items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}, {key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}

{{/*
The spec of a pod that runs one command as a client of the cluster.
Arguments: a dict with `root`, `command`, `resources`, and `claim` if it needs the volume of backups.
With the value `backup` in the dict, the pod gets the bucket and the keys.
*/}}
{{- define "redraft.clientPod" -}}
{{- $backup := .backup | default dict -}}
{{ include "redraft.podSpec" .root }}
{{- if $backup.url }}
serviceAccountName: {{ include "redraft.name" .root }}-backup
{{- end }}
restartPolicy: Never
automountServiceAccountToken: false
containers:
  - name: redraft
    {{- include "redraft.container" .root | nindent 4 }}
    command: {{ toJson .command }}
    resources: {{ toJson .resources }}
    env:
      - {name: REDRAFT_AT, value: {{ printf "%s:6379" (include "redraft.serviceHost" .root) | quote }}}
      - {name: TMPDIR, value: /tmp}
      {{- if .root.Values.password.enabled }}
      - {name: REDRAFT_PASSWORD_FILE, value: /etc/redraft/password/password}
      {{- end }}
      {{- if .root.Values.tls.enabled }}
      - {name: REDRAFT_CACERT, value: /etc/redraft/tls/ca.crt}
      - {name: REDRAFT_CERT, value: /etc/redraft/tls/tls.crt}
      - {name: REDRAFT_KEY, value: /etc/redraft/tls/tls.key}
      - {name: REDRAFT_SNI, value: {{ include "redraft.serviceHost" .root | quote }}}
      {{- end }}
      {{- with $backup.recipients }}
      - {name: REDRAFT_RECIPIENT, value: {{ join "," . | quote }}}
      {{- end }}
      {{- if $backup.identitySecret }}
      - {name: REDRAFT_IDENTITY, value: /etc/redraft/identity/identity}
      {{- end }}
    {{- with include "redraft.bucketEnv" $backup }}{{ indent 4 . }}{{ end }}
    volumeMounts:
      {{- include "redraft.mounts" .root | nindent 6 }}
      {{- if $backup.identitySecret }}
      - {name: identity, mountPath: /etc/redraft/identity, readOnly: true}
      {{- end }}
      {{- if .claim }}
      - {name: backups, mountPath: /backups}
      {{- end }}
volumes:
  {{- include "redraft.volumes" .root | nindent 2 }}
  {{- if $backup.identitySecret }}
  {{- include "redraft.identityVolume" $backup | nindent 2 }}
  {{- end }}
  {{- if .claim }}
  - {name: backups, persistentVolumeClaim: {claimName: {{ .claim | quote }}}}
  {{- end }}
{{- end }}
