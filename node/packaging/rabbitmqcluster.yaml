# Warren under RabbitMQ's cluster operator. Only the image and two keys differ from a cluster of RabbitMQ. See docs/guides/kubernetes.md.
apiVersion: rabbitmq.com/v1beta1
kind: RabbitmqCluster
metadata:
  name: warren
spec:
  image: registry.example.com/warren:0.11.0
  replicas: 3
  persistence:
    storage: 10Gi
  resources:
    requests: { cpu: "1", memory: 1Gi }
    limits: { memory: 1Gi }
  rabbitmq:
    additionalConfig: |
      default_queue_type = quorum
      # The operator's stop hook runs a plain drain. With this key, the other pods keep messages for a pod that restarts.
      shutdown.drain_announces_restart = true
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: warren
