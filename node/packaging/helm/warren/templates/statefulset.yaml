{{- $name := include "warren.name" . -}}
{{- $secrets := dict "tls" .Values.tls.secretName "peer-tls" .Values.tls.peerSecretName "definitions" .Values.definitions.secretName -}}
{{- if eq (toString .Values.enabled) "false" -}}
{{- fail "enabled=false needs a parent chart whose dependency has it as its condition" -}}
{{- end -}}
{{- $labels := include "warren.labels" . | fromYaml -}}
{{- range $label, $_ := .Values.podLabels -}}
{{- if hasKey $labels $label -}}
{{- fail (printf "podLabels cannot replace the chart's own label %s" $label) -}}
{{- end -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "warren.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # After a full stop, no pod is ready until a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "warren.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "warren.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # A node reads its configuration only at boot.
        {{- /* Without the size: pods that restart while the cluster shrinks would cost it its majority. */}}
        {{- $config := include (print .Template.BasePath "/configmap.yaml") . }}
        checksum/config: {{ regexReplaceAll "(min_pods|target_cluster_size_hint) = [0-9]+" $config "" | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      # The variables of a Service named warren or rabbitmq would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | int }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
        {{- end }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "warren.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "warren.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "warren.selector" . | nindent 14 }}
      containers:
        - name: warren
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if (.Values.zoneAwareness).enabled }}
          # A missing label gives an empty variable, which would put all nodes into one zone unnoticed.
          command:
            - sh
            - -c
            - ': "${POD_ZONE:?zoneAwareness needs the pod label {{ include "warren.zoneLabel" . }}}"; exec docker-entrypoint.sh rabbitmq-server'
          {{- end }}
          securityContext:
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            seccompProfile: { type: RuntimeDefault }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- if (.Values.zoneAwareness).enabled }}
            - name: POD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['{{ include "warren.zoneLabel" . }}']" } }
            {{- end }}
            - name: WARREN_NODENAME
              value: rabbit@$(POD_NAME).{{ $name }}-nodes.{{ .Release.Namespace }}
            - name: WARREN_USE_LONGNAME
              value: "true"
            - name: WARREN_ERLANG_COOKIE
              valueFrom: { secretKeyRef: { name: {{ include "warren.secretName" . }}, key: cluster-secret } }
            {{- if not .Values.definitions.secretName }}
            - name: WARREN_DEFAULT_USER
              valueFrom: { secretKeyRef: { name: {{ include "warren.secretName" . }}, key: username } }
            - name: WARREN_DEFAULT_PASS
              valueFrom: { secretKeyRef: { name: {{ include "warren.secretName" . }}, key: password } }
            {{- end }}
            {{- with ((.Values.backup).s3).secretName }}
            - name: AWS_ACCESS_KEY_ID
              valueFrom: { secretKeyRef: { name: {{ . | quote }}, key: AWS_ACCESS_KEY_ID } }
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: { secretKeyRef: { name: {{ . | quote }}, key: AWS_SECRET_ACCESS_KEY } }
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: peer, containerPort: 25672 }
            - { name: metrics, containerPort: 15692 }
            {{- range $port, $number := include "warren.clientPorts" . | fromYaml }}
            - { name: {{ $port }}, containerPort: {{ $number }} }
            {{- end }}
          # These two only ask whether the process replies: a node that waits for a majority must not be restarted.
          startupProbe:
            exec: { command: [rabbitmq-diagnostics, -q, ping] }
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 900
          livenessProbe:
            exec: { command: [rabbitmq-diagnostics, -q, ping] }
            periodSeconds: 20
            timeoutSeconds: 15
            failureThreshold: 6
          # The listener opens at the end of a boot, and closes when the node is drained.
          readinessProbe:
            exec: { command: [rabbitmq-diagnostics, -q, check_protocol_listener, {{ ternary "amqp/ssl" "amqp" .Values.tls.only }}] }
            periodSeconds: 5
            timeoutSeconds: 10
          lifecycle:
            preStop:
              exec:
                # The last 90 s are left for the drain and the node's own shutdown, also if the wait was in vain.
                command:
                  - sh
                  - -c
                  - |
                    await="rabbitmq-upgrade await_online_quorum_plus_one -t {{ sub .Values.terminationGracePeriodSeconds 90 }}"
                    # Images before 0.6 refuse the option with status 64.
                    $await --stopping || [ $? != 64 ] || $await
                    # Images before 0.7 refuse this option in the same way.
                    rabbitmq-upgrade drain -t 30 --restarting || [ $? != 64 ] || rabbitmq-upgrade drain -t 30
          volumeMounts:
            - { name: data, mountPath: /var/lib/rabbitmq }
            - { name: config, mountPath: /etc/rabbitmq, readOnly: true }
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $volume }}, mountPath: /etc/warren-{{ $volume }}, readOnly: true }
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ $name }} }
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
