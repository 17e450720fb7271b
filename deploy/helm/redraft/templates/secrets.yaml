{{- /*
The Secrets that the user has not given. Each is generated once, and outlives the release as the volumes do.
They are immutable: a tool that renders the chart without `lookup` makes new ones each time, and Kubernetes
then refuses these instead of locking nodes and clients out.
*/}}

{{- /* Arguments: the root, the end of the name, and the data. */}}
{{- define "redraft.generatedSecret" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "redraft.metadata" (list (first .) "node" (index . 1)) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
immutable: true
data: {{ toJson (last .) }}
{{- end }}

{{- with .Values.clusterSecret }}
{{- if not .existingSecret }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace (include "redraft.clusterSecret" $)).data }}
{{- include "redraft.generatedSecret" (list $ "-cluster" ($data | default (dict .key (randAlphaNum 64 | b64enc)))) }}
{{- end }}
{{- end }}

{{- with .Values.password }}
{{- if and .enabled (not .existingSecret) }}
{{- $name := include "redraft.passwordSecret" $ }}
{{- $data := (lookup "v1" "Secret" $.Release.Namespace $name).data }}
{{- if and (not $data) (include "redraft.volumeCount" $ | atoi) }}
{{- fail (printf "The volumes data-%s-* exist, but the Secret %s does not. If the cluster on them has a password, a new password would lock its clients out. Put its current password into a Secret, and set password.existingSecret to that Secret." (include "redraft.name" $) $name) }}
{{- end }}
{{- include "redraft.generatedSecret" (list $ "-password" ($data | default (dict .key (randAlphaNum 40 | b64enc)))) }}
{{- end }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "redraft.tlsSecret" .)).data }}
{{- if not $data }}
{{- $name := include "redraft.name" . }}
{{- $short := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $short (print $short ".svc") (include "redraft.serviceHost" .) (print "*." (include "redraft.nodesDomain" .)) "localhost" }}
{{- $ca := genCA (print $name "-ca") 3650 }}
{{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts 3650 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
{{- include "redraft.generatedSecret" (list . "-tls" $data) }}
{{- end }}
