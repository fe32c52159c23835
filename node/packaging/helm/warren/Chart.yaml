apiVersion: v2
name: warren
description: A clustered message broker for RabbitMQ's clients
type: application
version: 0.11.0
appVersion: "0.11.0"
kubeVersion: ">=1.25.0-0"
