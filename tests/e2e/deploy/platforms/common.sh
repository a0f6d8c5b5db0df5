# shellcheck shell=bash
# Functions of all platforms.

await() { # COMMAND...
  local until=$((SECONDS + 600))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $until ] || { echo "timed out: $*" >&2; return 1; }
    sleep 0.5
  done
}

hierarchies() { sed -n 's/^[1-9][0-9]*:\([^:]*\):.*/\1/p' /proc/self/cgroup; }

join_cgroups() { # PID DIRECTORY...
  local group file
  for group in "${@:2}"; do
    mkdir -p "$group"
    for file in cpuset.cpus cpuset.mems; do [ ! -e "$group/$file" ] || cat "$group/../$file" >"$group/$file"; done
    echo "$1" >"$group/cgroup.procs"
  done
}

# Makes new network, mount and cgroup namespaces look like a host of their own.
prepare_host() { # NAME-SERVER
  local hierarchy
  mount -t sysfs sysfs /sys
  mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs /run
  for hierarchy in $(hierarchies); do
    mkdir "/sys/fs/cgroup/${hierarchy#name=}"
    mount -t cgroup -o "${hierarchy/#name=/none,name=}" cgroup "/sys/fs/cgroup/${hierarchy#name=}"
  done
  ip link set lo up
  echo 1 >/proc/sys/net/ipv4/ip_forward
  echo "nameserver $1" >/run/resolv.conf
  mount --bind /run/resolv.conf /etc/resolv.conf
}
