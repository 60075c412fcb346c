{{/* The name of all objects. A StatefulSet's name has at most 52 characters. */}}
{{- define "tidelog.name" -}}
{{- $name := ternary .Release.Name (printf "%s-tidelog" .Release.Name) (contains "tidelog" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "tidelog.selector" -}}
app.kubernetes.io/name: tidelog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tidelog.labels" -}}
{{ include "tidelog.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "tidelog.secretName" -}}
{{- .Values.existingSecret | default (include "tidelog.name" .) -}}
{{- end }}

{{/* The name of the headless Service, below which each pod has a name. */}}
{{- define "tidelog.domain" -}}
{{ include "tidelog.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The addresses that the brokers advertise. */}}
{{- define "tidelog.addresses" -}}
{{- $addresses := list -}}
{{- range $index := until (int .Values.replicas) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:7420" (include "tidelog.name" $) (add1 $index) (include "tidelog.domain" $)) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end }}

{{/* YAML reads a plain `off` as false. */}}
{{- define "tidelog.tls" -}}
{{- .Values.tls | default "off" -}}
{{- end }}

{{/* What the containers of a pod share. */}}
{{- define "tidelog.container" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- /* Helm reads a number as a float, and would print its exponent. */ -}}
{{- $tag = ternary $tag (toString (int64 $tag)) (kindIs "string" $tag) -}}
image: "{{ .Values.image.repository }}:{{ $tag }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources: {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - { name: data, mountPath: /var/lib/tidelog }
  - { name: config, mountPath: /etc/tidelog, readOnly: true }
  - { name: secrets, mountPath: /run/secrets/tidelog, readOnly: true }
  - { name: scratch, mountPath: /tmp }
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/*
Before 1.37, Kubernetes begins a rollout with the last pod, even if another one is down. So an upgrade fails while an
earlier pod is not ready. If no pod is ready, there is no majority to lose.
*/}}
{{- define "tidelog.checkRollout" -}}
{{- $name := include "tidelog.name" . -}}
{{- $count := int (dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) -}}
{{- $ready := list -}}
{{- $waiting := list -}}
{{- range $index := until $count -}}
{{- $pod := printf "%s-%d" $name (add1 $index) -}}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = append $ready $pod }}{{ end -}}
{{- end -}}
{{- if and (not (has $pod $ready)) (lt (add1 $index) $count) }}{{ $waiting = append $waiting $pod }}{{ end -}}
{{- end -}}
{{- if and $ready $waiting -}}
{{- fail (printf "not ready: %s. A rollout would stop another broker, which can leave no majority. Wait, or add --set updateStrategy=OnDelete and delete that pod first" (join ", " $waiting)) -}}
{{- end -}}
{{- end }}
