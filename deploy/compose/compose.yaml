# A cluster for development: etcd, three bookies, two brokers and an S3 server.
#   docker compose up --build --wait
# The first broker publishes each protocol on its usual port, such as pulsar://localhost:6650 and http://localhost:8080.
# The second broker's ports are higher by 10.
# Nothing is encrypted or authenticated, so the ports are published on the host's loopback address only.
name: geminga

x-s3-keys: &s3-keys
  AWS_ACCESS_KEY_ID: ${S3_ACCESS_KEY:-geminga}
  AWS_SECRET_ACCESS_KEY: ${S3_SECRET_KEY:-geminga-development}

x-node: &node
  image: geminga:0.5.0
  # The service bookie-1 builds the image.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 60s
  mem_limit: 1g
  ulimits:
    nofile: 65536
  configs:
    - source: geminga
      target: /etc/geminga/geminga.toml

x-health: &health
  interval: 5s
  timeout: 12s
  start_period: 60s

x-bookie: &bookie
  <<: *node
  depends_on: [etcd]
  healthcheck:
    <<: *health
    test: [CMD, wget, -q, -O, "-", "http://127.0.0.1:8000/ready"]

x-broker: &broker
  <<: *node
  environment: &broker-environment
    <<: *s3-keys
    # Large non-durable AMQP queues use temporary files.
    TMPDIR: /var/lib/geminga
  depends_on:
    bookie-1: {condition: service_healthy}
    bookie-2: {condition: service_healthy}
    bookie-3: {condition: service_healthy}
    s3-bucket: {condition: service_completed_successfully}
  healthcheck:
    <<: *health
    test: [CMD, wget, -q, -O, "-", "http://127.0.0.1:8080/admin/v2/brokers/health"]

services:
  etcd:
    image: gcr.io/etcd-development/etcd:v3.6.16
    restart: unless-stopped
    entrypoint: [/usr/local/bin/etcd]
    command:
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd:2379
      - --auto-compaction-retention=1h
    volumes: ["etcd:/var/lib/etcd"]

  s3:
    image: chrislusf/seaweedfs:4.18
    restart: unless-stopped
    entrypoint: [/usr/bin/weed]
    command: [mini, -dir=/data, -ip=s3, -ip.bind=0.0.0.0, -admin.ui=false, -webdav=false]
    environment: *s3-keys
    volumes: ["s3:/data"]

  # Creates the bucket unless it exists, and exits.
  s3-bucket:
    image: chrislusf/seaweedfs:4.18
    depends_on: [s3]
    entrypoint: [/bin/sh, -c]
    command:
      - |
        s3() { echo "$$1" | /usr/bin/weed shell -master=s3:9333 -filer=s3:8888; }
        until s3 s3.bucket.list | grep -qw geminga; do s3 "s3.bucket.create -name geminga"; sleep 1; done

  bookie-1:
    <<: *bookie
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    command: [bookie, --config=/etc/geminga/geminga.toml, --id=bookie-1, "--advertised=bookie-1:3181"]
    volumes: ["bookie-1:/var/lib/geminga"]

  bookie-2:
    <<: *bookie
    command: [bookie, --config=/etc/geminga/geminga.toml, --id=bookie-2, "--advertised=bookie-2:3181"]
    volumes: ["bookie-2:/var/lib/geminga"]

  bookie-3:
    <<: *bookie
    command: [bookie, --config=/etc/geminga/geminga.toml, --id=bookie-3, "--advertised=bookie-3:3181"]
    volumes: ["bookie-3:/var/lib/geminga"]

  broker-1:
    <<: *broker
    command: [broker, --config=/etc/geminga/geminga.toml, --advertised-host=broker-1]
    environment:
      <<: *broker-environment
      # Kafka and Remoting clients connect to the addresses that the broker names, so these are the host's.
      GEMINGA_BROKER_KAFKA_LISTENERS: host:kafka://localhost:9092?bind=9094
      GEMINGA_BROKER_ROCKETMQ_ADDRESS: localhost:8081
    ports:
      - 127.0.0.1:6650:6650 # Pulsar
      - 127.0.0.1:8080:8080 # HTTP, with the console, the Schema Registry and RabbitMQ's management API
      - 127.0.0.1:9092:9094 # Kafka
      - 127.0.0.1:1883:1883 # MQTT
      - 127.0.0.1:5672:5672 # AMQP
      - 127.0.0.1:4150:4150 # NSQ
      - 127.0.0.1:4151:4151 # NSQ's HTTP
      - 127.0.0.1:8081:8081 # RocketMQ
    volumes: ["broker-1:/var/lib/geminga"]

  broker-2:
    <<: *broker
    command: [broker, --config=/etc/geminga/geminga.toml, --advertised-host=broker-2]
    environment:
      <<: *broker-environment
      GEMINGA_BROKER_KAFKA_LISTENERS: host:kafka://localhost:9102?bind=9094
      GEMINGA_BROKER_ROCKETMQ_ADDRESS: localhost:8091
    ports:
      - 127.0.0.1:6660:6650
      - 127.0.0.1:8090:8080
      - 127.0.0.1:9102:9094
      - 127.0.0.1:1893:1883
      - 127.0.0.1:5682:5672
      - 127.0.0.1:4160:4150
      - 127.0.0.1:4161:4151
      - 127.0.0.1:8091:8081
    volumes: ["broker-2:/var/lib/geminga"]

configs:
  geminga:
    file: geminga.toml

volumes:
  etcd:
  s3:
  bookie-1:
  bookie-2:
  bookie-3:
  broker-1:
  broker-2:
