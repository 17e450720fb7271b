{{/* The nodes' configuration file: the value `settings`, on top of the chart's defaults. */}}

{{/* The container's memory limit in MiB, or 0 if there is none. */}}
{{- define "redraft.memoryLimit" -}}
{{- $limit := ((.Values.resources).limits).memory | default 0 | toString | trim }}
{{- $number := regexFind "^[+]?([0-9]+[.]?[0-9]*|[.][0-9]+)([eE][-+]?[0-9]+$)?" $limit }}
{{- $decimal := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 }}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 }}
{{- $unit := get (merge $decimal $binary) (trimPrefix $number $limit) }}
{{- if not (and $number $unit) }}
{{- fail (printf "resources.limits.memory is %q, which is not a quantity such as 2Gi." $limit) }}
{{- end }}
{{- divf (mulf $number $unit) 0x1p20 | int }}
{{- end }}

{{- define "redraft.settings" -}}
{{- $settings := dict }}
{{- $engine := .Values.settings.engine | default (include "redraft.liveEngine" .) }}
{{- with $engine }}
{{- $_ := set $settings "engine" . }}
{{- end }}
{{- /* All replicas grow alike, so the kernel would kill them together. A full node refuses writes instead. */}}
{{- with include "redraft.memoryLimit" . | atoi }}
{{- $_ := set $settings "maxmemory_clients" (printf "%dmb" (min 2048 (div . 5))) }}
{{- if eq ($engine | default "hash" | toString | lower) "hash" }}
{{- $_ := set $settings "maxmemory" (printf "%dmb" (div (mul . 2) 5)) }}
{{- end }}
{{- end }}
{{- if .Values.localReads }}
{{- $_ := set $settings "read_mode" "local" }}
{{- end }}
{{- if .Values.tls.enabled }}
{{- $_ := set $settings "tls_auth_clients" "no" }}
{{- end }}
{{- if not .Values.password.enabled }}
{{- if and (ne .Values.service.type "ClusterIP") (not (hasKey .Values.settings "protected_mode")) }}
{{- fail (printf "A Service of type %s without a password may open the cluster to everybody. If you want that, set settings.protected_mode=no." .Values.service.type) }}
{{- end }}
{{- $_ := set $settings "protected_mode" "no" }}
{{- end }}
{{- if .Values.backup.archive }}
{{- if or .Values.settings.archive_dir .Values.settings.archive_recipients }}
{{- fail "backup.archive sets archive_dir and archive_recipients: remove them from settings." }}
{{- end }}
{{- $_ := set $settings "archive_dir" (include "redraft.archiveUrl" .Values.backup) }}
{{- with .Values.backup.recipients }}
{{- $_ := set $settings "archive_recipients" (join "," .) }}
{{- end }}
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if not (kindIs "invalid" $value) }}
{{- $_ := set $settings $name $value }}
{{- end }}
{{- end }}
{{- /* JSON's strings, numbers, booleans and arrays are TOML too. */}}
{{- range $name, $value := $settings }}
{{- printf "%s = %s\n" $name (toJson $value) }}
{{- end }}
{{- end }}
