{{/* Names, addresses and labels. */}}

{{/* It must leave room for "-backup" in the 52 characters of a CronJob's name. */}}
{{- define "redraft.name" -}}
{{- $default := ternary .Release.Name (printf "%s-redraft" .Release.Name) (contains "redraft" .Release.Name) }}
{{- $name := .Values.fullnameOverride | default $default }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) }}
{{- fail (printf "%q can't name the cluster. Set fullnameOverride to a name that begins with a letter and has at most 45 lower-case letters, digits and dashes." $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{- define "redraft.serviceHost" -}}
{{ include "redraft.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "redraft.nodesDomain" -}}
{{ include "redraft.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "redraft.passwordSecret" -}}
{{ .Values.password.existingSecret | default (printf "%s-password" (include "redraft.name" .)) }}
{{- end }}

{{- define "redraft.clusterSecret" -}}
{{ .Values.clusterSecret.existingSecret | default (printf "%s-cluster" (include "redraft.name" .)) }}
{{- end }}

{{- define "redraft.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "redraft.name" .)) }}
{{- end }}

{{/* The labels that never change. Arguments: the root, and a component. */}}
{{- define "redraft.selector" -}}
app.kubernetes.io/name: redraft
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Arguments: the root, and a component. */}}
{{- define "redraft.labels" -}}
{{- $root := first . -}}
{{ include "redraft.selector" . }}
redraft/cluster: {{ include "redraft.name" $root | quote }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service | quote }}
helm.sh/chart: {{ printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | quote }}
{{- end }}

{{/* An object's name, namespace and labels. Arguments: the root, a component, and the end of the name. */}}
{{- define "redraft.metadata" -}}
name: {{ print (include "redraft.name" (first .)) (last .) | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "redraft.labels" (initial .) | nindent 2 }}
{{- end }}
