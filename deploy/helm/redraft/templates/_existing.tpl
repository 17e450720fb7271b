{{/*
What the release has in Kubernetes already, and what follows from that.
`lookup` finds nothing under `helm template`, which therefore renders a first installation.
*/}}

{{/* The highest ordinal that has a volume, plus one. */}}
{{- define "redraft.volumeCount" -}}
{{- $prefix := printf "data-%s-" (include "redraft.name" .) }}
{{- $count := 0 }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if and (regexMatch (printf "^%s[0-9]+$" $prefix) .metadata.name) (not .metadata.deletionTimestamp) }}
{{- $count = max $count (trimPrefix $prefix .metadata.name | atoi | add1) }}
{{- end }}
{{- end }}
{{- $count }}
{{- end }}

{{/*
The number of pods. An upgrade changes it only if the value `replicas` has changed, whose last value is
an annotation of the StatefulSet. An installation on old volumes starts a pod on each, since any of them
may hold a member.
*/}}
{{- define "redraft.replicas" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redraft.name" .) }}
{{- if not (kindIs "invalid" .Values.replicas) }}
{{- $wanted := int .Values.replicas }}
{{- $previous := dig "metadata" "annotations" "redraft/replicas" "" $live }}
{{- if and (eq $previous (toString $wanted)) (ne (int $live.spec.replicas) $wanted) }}
{{- fail (printf "The StatefulSet was scaled to %d pods, and this upgrade would take it back to %d. To keep its size, add --set replicas=%d. To change it, use kubectl scale first." (int $live.spec.replicas) $wanted (int $live.spec.replicas)) }}
{{- end }}
{{- $wanted }}
{{- else if $live }}
{{- int $live.spec.replicas }}
{{- else }}
{{- include "redraft.volumeCount" . | atoi | default 3 }}
{{- end }}
{{- end }}

{{/*
The selector for the nodes of this cluster. Clusters in one parent chart differ only in the label
redraft/cluster. Pods from chart 0.3 lack it, so it is selected only when none of them is left. Where `lookup`
can't tell, it is selected if an alias or a second level of charts suggests that there are several clusters.
*/}}
{{- define "redraft.nodeSelector" -}}
{{- include "redraft.selector" (list . "node") }}
{{- if contains "/charts/" .Template.BasePath }}
{{- $name := include "redraft.name" . }}
{{- $isPlain := regexMatch "^[^/]+/charts/redraft/templates$" .Template.BasePath }}
{{- $selects := or (not $isPlain) (lookup "v1" "ServiceAccount" .Release.Namespace "default") }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $selects = dig "spec" "template" "metadata" "labels" "redraft/cluster" "" . }}
{{- end }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- if regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name }}
{{- $selects = and $selects (dig "metadata" "labels" "redraft/cluster" "" .) }}
{{- end }}
{{- end }}
{{- if $selects }}
redraft/cluster: {{ quote $name }}
{{- end }}
{{- end }}
{{- end }}

{{/*
OpenShift assigns the user and the groups, and rejects a pod that chooses them. So the chart's defaults are
left out there, unless the pods have already run as that user, who then owns their files.
*/}}
{{- define "redraft.podSecurityContext" -}}
{{- $context := deepCopy (.Values.podSecurityContext | default dict) }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redraft.name" .) }}
{{- $hasUser := dig "spec" "template" "spec" "securityContext" "runAsUser" 0 $live }}
{{- $hasRun := and $hasUser (or (dig "status" "replicas" 0 $live) (not $live.spec.replicas)) }}
{{- if and (.Capabilities.APIVersions.Has "security.openshift.io/v1") (not $hasRun) }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (get $context . | int) 10001 }}
{{- $_ := unset $context . }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $context }}
{{- end }}

{{/* The engine in the pods' settings, if any. Nodes keep it when it is left out, so the chart must too. */}}
{{- define "redraft.liveEngine" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redraft.name" .) }}
{{- $settings := dig "spec" "template" "metadata" "annotations" "redraft/settings" "" $live }}
{{- regexFind `(?m)^engine = "\w+"` $settings | trimPrefix "engine = " | trimAll `"` }}
{{- end }}

{{/* Nodes with and without TLS can't reach each other, so a rolling update could never finish. */}}
{{- define "redraft.checkTlsIsUnchanged" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redraft.name" .) }}
{{- $previous := dig "metadata" "annotations" "redraft/tls" "" $live }}
{{- if and $previous (ne $previous (toString .Values.tls.enabled)) (or $live.spec.replicas $live.status.replicas) }}
{{- fail "tls.enabled can't change while pods run. Scale the StatefulSet to 0, wait until its pods are gone, upgrade, and scale it back." }}
{{- end }}
{{- end }}
