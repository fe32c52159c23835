# What a pod gets from RabbitMQ's cluster operator for a RabbitmqCluster named rabbitmq: the same paths, settings, variables,
# probes and commands. Fields that a test without a kubelet cannot act on are left out.
kind: ConfigMap
metadata: { name: settings }
data:
  defaults: |
    cluster_name = rabbitmq
    cluster_formation.peer_discovery_backend = rabbit_peer_discovery_k8s
    cluster_formation.k8s.address_type = hostname
    cluster_formation.k8s.host = kubernetes.default
    cluster_formation.target_cluster_size_hint = 3
    cluster_partition_handling = pause_minority
    disk_free_limit.absolute = 2GB
    queue_master_locator = min-masters
  additional: |
    total_memory_available_override_value = 858993460
    default_queue_type = quorum
  enabled_plugins: "[rabbitmq_peer_discovery_k8s,rabbitmq_prometheus,rabbitmq_management]."
  skipPreStopChecks: ""
---
kind: Secret
metadata: { name: secrets }
stringData:
  cookie: the-secret-of-the-operators-cluster
  user: |
    default_user = default_user_x1
    default_pass = a-generated_password
---
kind: Service
metadata: { name: rabbitmq }
spec: {}
---
kind: Service
metadata: { name: rabbitmq-nodes }
spec: { clusterIP: None, publishNotReadyAddresses: true }
---
kind: StatefulSet
metadata: { name: rabbitmq-server }
spec:
  serviceName: rabbitmq-nodes
  podManagementPolicy: Parallel
  volumeClaimTemplates: [{ metadata: { name: persistence } }]
  template:
    spec:
      securityContext: { runAsUser: 999, fsGroup: 999 }
      volumes:
        - { name: home, emptyDir: {} }
        - { name: plugins, emptyDir: {} }
        - { name: settings, configMap: { name: settings } }
        - { name: secrets, secret: { secretName: secrets } }
      initContainers:
        - command:
            - sh
            - -ec
            - |
              cp /tmp/secrets/cookie /var/lib/rabbitmq/.erlang.cookie
              chmod 600 /var/lib/rabbitmq/.erlang.cookie
              cp /tmp/settings/enabled_plugins /operator/
              sed 's/^default_//' /tmp/secrets/user >/var/lib/rabbitmq/.rabbitmqadmin.conf
          volumeMounts:
            - { name: home, mountPath: /var/lib/rabbitmq/ }
            - { name: plugins, mountPath: /operator }
            - { name: settings, mountPath: /tmp/settings }
            - { name: secrets, mountPath: /tmp/secrets }
      containers:
        - env:
            - { name: MY_POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: MY_POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: K8S_SERVICE_NAME, value: rabbitmq-nodes }
            - { name: K8S_HOSTNAME_SUFFIX, value: .$(K8S_SERVICE_NAME).$(MY_POD_NAMESPACE) }
            - { name: RABBITMQ_NODENAME, value: rabbit@$(MY_POD_NAME).$(K8S_SERVICE_NAME).$(MY_POD_NAMESPACE) }
            - { name: RABBITMQ_USE_LONGNAME, value: "true" }
            - { name: RABBITMQ_ENABLED_PLUGINS_FILE, value: /operator/enabled_plugins }
          volumeMounts:
            - { name: home, mountPath: /var/lib/rabbitmq/ }
            - { name: persistence, mountPath: /var/lib/rabbitmq/mnesia/ }
            - { name: plugins, mountPath: /operator }
            - { name: settings, subPath: defaults, mountPath: /etc/rabbitmq/conf.d/10-operatorDefaults.conf }
            - { name: secrets, subPath: user, mountPath: /etc/rabbitmq/conf.d/11-default_user.conf }
            - { name: settings, subPath: additional, mountPath: /etc/rabbitmq/conf.d/90-userDefinedConfiguration.conf }
            - { name: settings, subPath: skipPreStopChecks, mountPath: /etc/pod-info/skipPreStopChecks }
          ports:
            - { name: amqp, containerPort: 5672 }
            - { name: management, containerPort: 15672 }
          startupProbe:
            httpGet: { port: management, path: /api/health/checks/reached-target-cluster-size }
          readinessProbe:
            tcpSocket: { port: amqp }
          lifecycle:
            preStop:
              exec:
                command:
                  - /bin/bash
                  - -ec
                  - |
                    [ -z "$(cat /etc/pod-info/skipPreStopChecks)" ] || exit 0
                    rabbitmq-upgrade await_online_quorum_plus_one -t 604800
                    rabbitmq-upgrade await_online_synchronized_mirror -t 604800
                    rabbitmq-upgrade drain -t 604800
