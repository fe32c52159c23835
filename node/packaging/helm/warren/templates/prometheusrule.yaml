{{- if .Values.alerts.enabled -}}
{{- if not .Values.serviceMonitor.enabled -}}
{{- fail "alerts.enabled needs serviceMonitor.enabled, whose labels the rules select" -}}
{{- end -}}
{{- $own := printf "{namespace=%q,service=\"%s-nodes\"}" .Release.Namespace (include "warren.name" .) -}}
{{- $pod := "{{ $labels.pod }}" -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "warren.name" . }}
  labels:
    {{- include "warren.labels" . | nindent 4 }}
    {{- with .Values.alerts.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: warren
      rules:
        - alert: WarrenNodeDown
          expr: (count(max by (pod) (up{{ $own }}) == 1) or vector(0)) < {{ .Values.replicas }}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: Fewer than {{ .Values.replicas }} nodes of {{ .Release.Namespace }}/{{ include "warren.name" . }} are running.
        - alert: WarrenHealthFinding
          # Each alert has the severity of its finding.
          expr: max by (namespace, problem, severity) (warren_health_findings{{ trimSuffix "}" $own }},severity!="info"}) > 0
          for: 5m
          annotations:
            summary: The cluster reports {{ "{{ $labels.problem }}" }}. Run `warren diagnostics check_health` for the remedy.
        - alert: WarrenNoMetadataLeader
          expr: warren_metadata_leader_reachable{{ $own }} == 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: Node {{ $pod }} reaches no majority, so declarations through it fail.
        - alert: WarrenPeerUnreachable
          expr: rabbitmq_unreachable_cluster_peers_count{{ $own }} > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: Node {{ $pod }} cannot reach another node.
        - alert: WarrenMemoryAlarm
          expr: rabbitmq_alarms_memory_used_watermark{{ $own }} == 1
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: Node {{ $pod }} is short of memory, so publishers are blocked.
        - alert: WarrenDiskAlarm
          expr: rabbitmq_alarms_free_disk_space_watermark{{ $own }} == 1
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: Node {{ $pod }} is short of disk space, so publishers are blocked.
        - alert: WarrenDiskFilling
          expr: predict_linear(rabbitmq_disk_space_available_bytes{{ $own }}[6h], 86400) < rabbitmq_disk_space_available_limit_bytes{{ $own }}
          for: 1h
          labels: { severity: warning }
          annotations:
            summary: At the current rate, node {{ $pod }} raises its disk alarm within a day.
        {{- if (.Values.backup).destination }}
        - alert: WarrenBackupOverdue
          expr: time() - max(warren_backup_last_success_timestamp_seconds{{ $own }}) > 2 * max(warren_backup_interval_seconds{{ $own }})
          # The timestamp is 0 until the first backup has ended.
          for: 1h
          labels: { severity: warning }
          annotations:
            summary: The cluster {{ .Release.Namespace }}/{{ include "warren.name" . }} has no clean backup from the last two intervals.
        {{- end }}
        - alert: WarrenFileDescriptorsNearLimit
          expr: rabbitmq_process_open_fds{{ $own }} / rabbitmq_process_max_fds{{ $own }} > 0.8
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: Node {{ $pod }} uses more than 80% of its file descriptors.
        {{- with int .Values.alerts.maxMessageAgeSeconds }}
        - alert: WarrenOldMessages
          # The maximum of all nodes, so that the alert stays the same when the queue's leader moves.
          expr: max by (namespace, service) (rabbitmq_queue_oldest_message_age_seconds{{ $own }}) > {{ . }}
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: A message has waited for more than {{ . }} seconds. `warren ctl list_queues name oldest_message_age` names its queue.
        {{- end }}
        - alert: WarrenUnroutableMessages
          expr: increase(rabbitmq_channel_messages_unroutable_dropped_total{{ $own }}[5m]) > 0
          labels: { severity: warning }
          annotations:
            summary: Node {{ $pod }} dropped messages that matched no binding.
        - alert: WarrenDeliveryLimitDrops
          expr: increase(rabbitmq_global_messages_dead_lettered_delivery_limit_total{{ trimSuffix "}" $own }},dead_letter_strategy="disabled"}[5m]) > 0
          labels: { severity: warning }
          annotations:
            summary: Node {{ $pod }} dropped messages at a delivery limit. `warren ctl list_history --category drop` names the queue.
{{- end }}
