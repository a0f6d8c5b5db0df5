# Changes compose.yaml into a cluster that stores everything in its S3 server.
#   docker compose -f compose.yaml -f without-bookies.yaml up --build --wait
x-broker: &broker
  environment:
    GEMINGA_BROKER_SERVICE_STORAGE_CLASS: object
  depends_on: !override
    etcd: {condition: service_started}
    s3-bucket: {condition: service_completed_successfully}
  # The full health check would write to the bucket each time.
  healthcheck:
    test: [CMD, wget, -q, -O, "-", "http://127.0.0.1:8080/admin/v2/brokers/ready"]

services:
  bookie-1: {profiles: [bookies]}
  bookie-2: {profiles: [bookies]}
  bookie-3: {profiles: [bookies]}

  broker-1:
    <<: *broker
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile

  broker-2: *broker
