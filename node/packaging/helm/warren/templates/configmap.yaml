{{- $tls := .Values.tls -}}
{{- if and (or $tls.only $tls.verifyClients) (not $tls.secretName) -}}
{{- fail "tls.only and tls.verifyClients need tls.secretName" -}}
{{- end -}}
{{- $ports := include "warren.clientPorts" . | fromYaml -}}
{{- /*
Plain ports are named, since required client certificates close the default ones. Listeners with different names add up,
so a protocol gets no such line if `config` has a plain listener for it.
*/ -}}
{{- $config := .Values.config | default "" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "warren.name" . }}
  labels: {{- include "warren.labels" . | nindent 4 }}
data:
  enabled_plugins: |
    [{{ concat (list "rabbitmq_management" "rabbitmq_prometheus") .Values.plugins | uniq | join "," }}].
  rabbitmq.conf: |
    cluster_formation.peer_discovery_backend = k8s
    cluster_formation.k8s.min_pods = {{ div .Values.replicas 2 | add1 }}
    cluster_formation.target_cluster_size_hint = {{ .Values.replicas }}
    queue_leader_locator = balanced
    {{- if (.Values.zoneAwareness).enabled }}
    node_tags.zone = $(POD_ZONE)
    quorum_queue.member_placement_tag = zone
    {{- end }}
    {{- if .Values.definitions.secretName }}
    load_definitions = /etc/warren-definitions/{{ .Values.definitions.key }}
    {{- end }}
    {{- if $tls.secretName }}
    listeners.ssl.default = 5671
    ssl_options.certfile = /etc/warren-tls/tls.crt
    ssl_options.keyfile = /etc/warren-tls/tls.key
    management.ssl.port = 15671
    management.ssl.certfile = /etc/warren-tls/tls.crt
    management.ssl.keyfile = /etc/warren-tls/tls.key
    {{- if $tls.only }}
    listeners.tcp = none
    {{- else }}
    {{- if not (regexMatch `(?m)^\s*listeners\.tcp\b` $config) }}
    listeners.tcp.default = 5672
    {{- end }}
    management.tcp.port = 15672
    {{- end }}
    {{- if $tls.verifyClients }}
    ssl_options.cacertfile = /etc/warren-tls/ca.crt
    ssl_options.verify = verify_peer
    ssl_options.fail_if_no_peer_cert = true
    {{- end }}
    {{- range $protocol := list "mqtt" "stomp" "stream" }}
    {{- with get $ports (printf "%ss" $protocol) }}
    {{ $protocol }}.listeners.ssl.default = {{ . }}
    {{- if $tls.only }}
    {{ $protocol }}.listeners.tcp = none
    {{- else if not (regexMatch (printf `(?m)^\s*%s\.listeners\.tcp\b` $protocol) $config) }}
    {{ $protocol }}.listeners.tcp.default = {{ get $ports $protocol }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- range $protocol := list "amqp" "mqtt" "stomp" }}
    {{- with get $ports (printf "web-%ss" $protocol) }}
    web_{{ $protocol }}.ssl.port = {{ . }}
    web_{{ $protocol }}.ssl.certfile = /etc/warren-tls/tls.crt
    web_{{ $protocol }}.ssl.keyfile = /etc/warren-tls/tls.key
    {{- if $tls.verifyClients }}
    web_{{ $protocol }}.ssl.cacertfile = /etc/warren-tls/ca.crt
    web_{{ $protocol }}.ssl.verify = verify_peer
    web_{{ $protocol }}.ssl.fail_if_no_peer_cert = true
    {{- end }}
    {{- if $tls.only }}
    web_{{ $protocol }}.tcp.listener = none
    {{- else if not (regexMatch (printf `(?m)^\s*web_%s\.tcp\.(listener|port)\b` $protocol) $config) }}
    web_{{ $protocol }}.tcp.port = {{ get $ports (printf "web-%s" $protocol) }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- if $tls.peerSecretName }}
    peer.tls.cacertfile = /etc/warren-peer-tls/ca.crt
    peer.tls.certfile = /etc/warren-peer-tls/tls.crt
    peer.tls.keyfile = /etc/warren-peer-tls/tls.key
    peer.tls.required = true
    {{- end }}
    {{- if (.Values.backup).destination }}
    {{- range $key, $value := omit .Values.backup "s3" }}
    backup.{{ $key }} = {{ $value }}
    {{- end }}
    {{- end }}
    {{- with ((.Values.backup).s3).endpoint }}
    backup.s3.endpoint = {{ . }}
    {{- end }}
    {{- with ((.Values.backup).s3).region }}
    backup.s3.region = {{ . }}
    {{- end }}
    {{- with .Values.config }}
    {{- . | nindent 4 }}
    {{- end }}
