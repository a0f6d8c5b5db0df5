apiVersion: v2
name: geminga
description: A messaging system for Pulsar, Kafka, MQTT, AMQP, NSQ and RocketMQ clients, with stateless brokers, bookies and etcd
type: application
version: 0.5.0
appVersion: "0.5.0"
# The brokers' preStop hook uses the sleep action.
kubeVersion: ">=1.30.0-0"
