{{/* Short enough for the suffixes of the StatefulSet's revisions and of the headless Service. */}}
{{- define "warren.name" -}}
{{- .Values.fullnameOverride | default (include "warren.derivedName" .) | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "warren.derivedName" -}}
{{- ternary .Release.Name (printf "%s-warren" .Release.Name) (contains "warren" .Release.Name) | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{/* `helm upgrade --reuse-values` lacks the defaults of values that are newer than the release. */}}
{{- define "warren.zoneLabel" -}}
{{- .Values.zoneAwareness.podLabel | default "topology.kubernetes.io/zone" -}}
{{- end -}}

{{- define "warren.secretName" -}}
{{- .Values.auth.existingSecret | default (include "warren.name" .) -}}
{{- end -}}

{{/*
The override tells apart two clusters that are dependencies of one release. The selector of a StatefulSet cannot change, so one
that exists keeps its own, and an override that repeats the usual name adds nothing.
*/}}
{{- define "warren.selector" -}}
{{- $name := include "warren.name" . -}}
{{- $isUsual := and (eq $name (include "warren.derivedName" .)) (eq .Chart.Name "warren") -}}
{{- $cluster := ternary "" (.Values.fullnameOverride | default "") $isUsual -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $cluster = get .spec.selector.matchLabels "warren-cluster" -}}
{{- end -}}
app.kubernetes.io/name: warren
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- with $cluster }}
warren-cluster: {{ . | quote }}
{{- end }}
{{- end -}}

{{- define "warren.labels" -}}
{{ include "warren.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}
