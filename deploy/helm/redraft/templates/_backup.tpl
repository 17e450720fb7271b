{{/* These templates take the value `backup`. After `--reuse-values` from chart 0.3, it lacks the newer keys. */}}

{{/* `restores` is added to the value. It is set if the nodes start from a backup. */}}
{{- define "redraft.checkBackup" -}}
{{- if and .archive (not (and .enabled .url)) }}
{{- fail "backup.archive needs backup.enabled and backup.url." }}
{{- end }}
{{- if and (or .credentialsSecret .serviceAccountAnnotations) (not (or .url .restores)) }}
{{- fail "backup.credentialsSecret and backup.serviceAccountAnnotations need backup.url." }}
{{- end }}
{{- /* A pattern in the schema would print the value, which may be a private key. */}}
{{- range .recipients }}
{{- if not (regexMatch "^age1[02-9ac-hj-np-z]{58}$" .) }}
{{- fail "backup.recipients takes public keys, which have 62 characters and begin with age1." }}
{{- end }}
{{- end }}
{{- if and .identitySecret (not (or .recipients (and .restores (not .enabled)))) }}
{{- fail "backup.identitySecret encrypts nothing: set backup.recipients too." }}
{{- end }}
{{- if and .recipients .fullEvery (not (or .identitySecret .files)) }}
{{- fail "An incremental backup has to decrypt its parent: set backup.identitySecret, or unset backup.fullEvery." }}
{{- end }}
{{- end }}

{{/* This takes the root, and is not empty if the nodes need access to the bucket. */}}
{{- define "redraft.nodesUseBucket" -}}
{{- $backup := .Values.backup }}
{{- if or $backup.archive .Values.settings.restore_from (and $backup.enabled $backup.files $backup.url) }}yes{{ end }}
{{- end }}

{{- define "redraft.archiveUrl" -}}
{{ .url | default "" | trimSuffix "/" }}/archive
{{- end }}

{{- define "redraft.identityVolume" -}}
- name: identity
  secret:
    secretName: {{ quote .identitySecret }}
    items: [{key: {{ .identityKey | default "identity" | quote }}, path: identity}]
{{- end }}

{{/* This ends a container's list `env` with the variables for the bucket, and adds `envFrom`. */}}
{{- define "redraft.bucketEnv" -}}
{{- range $name, $value := .env }}
  - {{ dict "name" $name "value" $value | toJson }}
{{- end }}
{{- with .credentialsSecret }}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
{{- end }}
