# Adds a function worker to compose.yaml. Whoever reaches port 8080 can then run code in it.
#   docker compose -f compose.yaml -f functions.yaml up --build --wait
x-broker: &broker
  environment:
    GEMINGA_BROKER_SERVICE_FUNCTION_WORKERS: http://functions:6750

services:
  broker-1: *broker
  broker-2: *broker

  functions:
    image: geminga-functions:0.5.0
    build: ../functions
    restart: unless-stopped
    read_only: true
    tmpfs: ["/tmp:exec"]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 2g
    depends_on:
      broker-1: {condition: service_healthy}
    command:
      - --url=pulsar://broker-1:6650,broker-2:6650
      - --http=http://broker-1:8080,broker-2:8080
      - --bind=0.0.0.0
      - --advertised-host=functions
      - --insecure
