apiVersion: v2
name: lsfs
description: A Kafka-compatible broker
type: application
version: 0.2.0
appVersion: 0.2.0
