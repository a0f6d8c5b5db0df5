#!/usr/bin/env bash
# Runs as root in a new Debian system that has the package. Starts the standalone unit's command as systemd would.
set -euxo pipefail

unit() { sed -n "s/^$1=//p" /usr/lib/systemd/system/geminga-standalone.service; }

start() {
  local command
  read -ra command <<<"$(unit ExecStart)"
  coproc SERVER {
    cd "$(unit WorkingDirectory)"
    exec setpriv --reuid "$(unit User)" --regid "$(unit Group)" --init-groups --no-new-privs "${command[@]}"
  }
  server=$!
  read -rt 60 ready <&"${SERVER[0]}"
  [[ $ready == "ready: pulsar://127.0.0.1:6650 "* ]]
}

stop() {
  kill "$server"
  wait "$server"
}

install -d -o "$(unit User)" -g "$(unit Group)" -m "$(unit StateDirectoryMode)" "/var/lib/$(unit StateDirectory)"
start
geminga admin subscriptions create greetings me
echo hello | geminga produce greetings
stop

sed -i 's/^# all_protocols/all_protocols/' /etc/geminga/standalone.toml
start
for port in 9092 1883 5672 4150 4151 8081 9876; do : <"/dev/tcp/127.0.0.1/$port"; done
[[ $(geminga consume greetings --subscription me --count 1) == hello ]]
stop

# Object stores and OpenID Connect issuers are verified with the system's CAs.
[[ -s /etc/ssl/certs/ca-certificates.crt ]]

dpkg --purge geminga
[[ ! -e /usr/bin/geminga && ! -e /etc/geminga && -f /var/lib/geminga/standalone/metadata.redb ]]
