//! The state of a local cluster, saved in `cluster.json`. The file is replaced atomically.

use super::optional_ports::OptionalPorts;
use crate::failure;
use anyhow::{Context as _, Result};
use geminga_broker::Protocol;
use geminga_common::error::Code;
use geminga_common::ports;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Format version of `cluster.json`.
const VERSION: u32 = 1;

/// The role of a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Etcd,
    Bookie,
    Broker,
}

impl Kind {
    /// The name of the process of this kind with this number, counted from 0.
    fn name(self, number: usize) -> String {
        match self {
            Self::Etcd => "etcd".to_owned(),
            Self::Bookie => format!("bookie-{number}"),
            Self::Broker if number == 0 => "broker".to_owned(),
            Self::Broker => format!("broker-{number}"),
        }
    }
}

/// A started process. Ids are reused, so the start time is part of its identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) id: u32,
    /// The process's start time, in clock ticks since boot.
    pub(super) started: u64,
}

/// One process of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// The main port: etcd's client port, a bookie's gRPC port or a broker's Pulsar port.
    pub(super) port: u16,
    /// etcd's peer port, or the HTTP port of a broker or bookie. 0 if a bookie has no HTTP port yet.
    pub(super) second_port: u16,
    #[serde(flatten)]
    pub(super) optional: OptionalPorts,
    pub(super) running: Option<Running>,
}

/// A local cluster. Its processes are listed in start order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cluster {
    version: u32,
    pub(super) processes: Vec<Process>,
    /// Configuration file of brokers and bookies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) config: Option<PathBuf>,
    /// The etcd binary, if `--etcd` was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) etcd: Option<PathBuf>,
    /// Whether all ports use TLS, and clients are authenticated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) secure: bool,
    /// The brokers' ensemble size and write quorum. It is saved when the number of bookies first changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies: Option<usize>,
}

/// The path of the log file of the process `name`.
pub(super) fn log(dir: &Path, name: &str) -> PathBuf {
    dir.join("logs").join(format!("{name}.log"))
}

fn file(dir: &Path) -> PathBuf {
    dir.join("cluster.json")
}

/// Locks the directory against other `geminga cluster` commands.
pub(super) fn lock(dir: &Path) -> Result<std::fs::File> {
    let path = dir.join("LOCK");
    let file = std::fs::File::create(&path).map_err(|error| failure::disk(&error, "opening", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => {
            anyhow::bail!("another `geminga cluster` command is running in {}", dir.display())
        }
        Err(std::fs::TryLockError::Error(error)) => Err(error.into()),
    }
}

impl Cluster {
    /// Creates and saves a cluster with no running process, on ports that are currently free.
    pub(super) fn new(dir: &Path, bookies: u16, pulsar_port: u16, http_port: u16) -> Result<Self> {
        let cluster = Self::on_free_ports(bookies, pulsar_port, http_port)?;
        std::fs::create_dir_all(dir.join("logs"))?;
        cluster.store(dir)?;
        Ok(cluster)
    }

    fn on_free_ports(bookies: u16, pulsar_port: u16, http_port: u16) -> Result<Self> {
        let process = |name: String, kind, port, second_port| Process {
            name,
            kind,
            port,
            second_port,
            optional: OptionalPorts::default(),
            running: None,
        };
        // Pick the ports for the maximum number of bookies in one call, because two calls may return the same
        // port.
        let [clients, peers, any_pulsar, any_http, of_bookies @ ..] = ports::free::<{ 4 + 9 }>()?;
        let mut processes = vec![process("etcd".into(), Kind::Etcd, clients, peers)];
        for (n, port) in of_bookies.into_iter().take(usize::from(bookies)).enumerate() {
            processes.push(process(Kind::Bookie.name(n), Kind::Bookie, port, 0));
        }
        let or = |port, any| if port == 0 { any } else { port };
        let pulsar = or(pulsar_port, any_pulsar);
        let http = or(http_port, any_http);
        processes.push(process("broker".into(), Kind::Broker, pulsar, http));
        Ok(Self { version: VERSION, processes, config: None, etcd: None, secure: false, copies: None })
    }

    /// Reads `cluster.json` in `dir`. Returns `None` if the directory holds no cluster.
    pub(super) fn load(dir: &Path) -> Result<Option<Self>> {
        let path = file(dir);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        let cluster: Self = serde_json::from_slice(&text)
            .with_context(|| format!("{} is not a valid cluster state file", path.display()))?;
        anyhow::ensure!(
            cluster.version == VERSION,
            "{} has format version {}, but this build supports {VERSION}; use the build that created it",
            path.display(),
            cluster.version
        );
        Ok(Some(cluster))
    }

    pub(super) fn store(&self, dir: &Path) -> Result<()> {
        let next = dir.join("cluster.json.new");
        std::fs::write(&next, serde_json::to_vec_pretty(self)?)
            .map_err(|error| failure::disk(&error, "writing", &next))?;
        std::fs::rename(&next, file(dir)).with_context(|| format!("writing {}", file(dir).display()))
    }

    /// Gives process `n` a free `second_port` (a bookie's HTTP port) if it has none.
    pub(super) fn ensure_second_port(&mut self, n: usize) -> Result<()> {
        if self.processes[n].second_port == 0 {
            self.processes[n].second_port = self.unused_port()?;
        }
        Ok(())
    }

    /// Gives broker `n` a free port for each protocol that the first broker serves.
    pub(super) fn ensure_optional_ports(&mut self, n: usize) -> Result<()> {
        for (protocol, _) in self.of(Kind::Broker).optional.iter() {
            if self.processes[n].kind == Kind::Broker && self.processes[n].optional.get(protocol).is_none() {
                *self.processes[n].optional.slot(protocol) = Some(self.unused_port()?);
            }
        }
        Ok(())
    }

    /// Sets the first broker's port for a protocol, which fails if it changes while any broker `runs`. 0 keeps the
    /// current port unless another process uses it.
    pub(super) fn change_optional_port(
        &mut self,
        dir: &Path,
        protocol: Protocol,
        given: u16,
        runs: bool,
    ) -> Result<()> {
        let wanted = match (given, self.of(Kind::Broker).optional.get(protocol)) {
            (_, Some(port)) if port == given || (given == 0 && (runs || is_free(port))) => return Ok(()),
            (0, _) => self.unused_port()?,
            _ => given,
        };
        anyhow::ensure!(
            !runs,
            "GM-6004: {} cannot change while brokers are running. Stop them first with `geminga \
             cluster down --dir {}`",
            protocol.port_flag(false),
            dir.display()
        );
        let broker = self.processes.iter_mut().find(|p| p.kind == Kind::Broker);
        *broker.context("cluster.json is invalid: it lists no broker")?.optional.slot(protocol) =
            Some(wanted);
        Ok(())
    }

    fn unused_port(&self) -> Result<u16> {
        loop {
            let [port] = ports::free()?;
            // A port that is free now may belong to a stopped process of this cluster, so check.
            if self.processes.iter().all(|p| {
                p.port != port && p.second_port != port && p.optional.iter().all(|(_, used)| used != port)
            }) {
                return Ok(port);
            }
        }
    }

    /// Adds stopped processes until there are `count` of this kind, and returns their indexes.
    pub(super) fn grow(&mut self, kind: Kind, count: usize) -> Result<Vec<usize>> {
        let mut added = Vec::new();
        for number in self.count(kind)..count {
            self.copies = Some(self.copies());
            let name = kind.name(number);
            let port = self.unused_port()?;
            let at = self
                .processes
                .iter()
                .rposition(|p| p.kind == kind || p.kind == Kind::Etcd)
                .map_or(0, |last| last + 1);
            self.processes.insert(
                at,
                Process {
                    name,
                    kind,
                    port,
                    second_port: 0,
                    optional: OptionalPorts::default(),
                    running: None,
                },
            );
            self.ensure_second_port(at)?;
            added.push(at);
        }
        Ok(added)
    }

    /// The index of the last process of this kind, if there are more than `count`.
    pub(super) fn surplus(&self, kind: Kind, count: usize) -> Option<usize> {
        self.processes.iter().rposition(|p| p.kind == kind).filter(|_| self.count(kind) > count)
    }

    /// Forgets process `n`, which must be stopped.
    pub(super) fn remove(&mut self, n: usize) {
        self.copies = Some(self.copies());
        self.processes.remove(n);
    }

    /// The first process of a kind other than `Bookie`.
    pub(super) fn of(&self, kind: Kind) -> &Process {
        self.processes.iter().find(|p| p.kind == kind).expect("every cluster has etcd and a broker")
    }

    /// The URL of an HTTP port of one of the processes.
    pub(super) fn http_url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", if self.secure { "https" } else { "http" })
    }

    /// A broker's service URL.
    pub(super) fn pulsar_url(&self, broker: &Process) -> String {
        let scheme = if self.secure { "pulsar+ssl" } else { "pulsar" };
        format!("{scheme}://127.0.0.1:{}", broker.port)
    }

    /// The URLs of a broker's optional ports, each after a space.
    pub(super) fn optional_urls(&self, broker: &Process) -> String {
        let url = |(protocol, port): (Protocol, u16)| {
            format!(" {}://127.0.0.1:{port}", protocol.scheme(self.secure))
        };
        broker.optional.iter().map(url).collect()
    }

    /// The value of `metadata.url`.
    pub(super) fn metadata_url(&self) -> String {
        format!("etcd:{}", self.http_url(self.of(Kind::Etcd).port))
    }

    /// The indexes of the named processes in start order, or of all if `names` is empty.
    pub(super) fn wanted(&self, names: &[String]) -> Result<Vec<usize>> {
        let known = || self.processes.iter().map(|p| p.name.as_str());
        for name in names {
            anyhow::ensure!(
                known().any(|known| known == name),
                "there is no process `{name}`; the cluster has {}",
                known().collect::<Vec<_>>().join(", ")
            );
        }
        let wanted = |(n, known): (usize, &str)| {
            (names.is_empty() || names.iter().any(|name| name == known)).then_some(n)
        };
        Ok(known().enumerate().filter_map(wanted).collect())
    }

    pub(super) fn count(&self, kind: Kind) -> usize {
        self.processes.iter().filter(|p| p.kind == kind).count()
    }

    /// The brokers' ensemble size and write quorum. Scaling does not change it, so that all brokers agree.
    pub(super) fn copies(&self) -> usize {
        self.copies.unwrap_or_else(|| self.count(Kind::Bookie).min(3))
    }

    /// `false` if the cluster began without bookies. Those that are added later only serve persistence policies.
    pub(super) fn has_bookies_by_default(&self) -> bool {
        self.copies() > 0
    }

    /// Rejects a value of `flag` that differs from the number of processes of this kind.
    pub(super) fn check_count(&self, dir: &Path, kind: Kind, flag: &str, given: Option<u16>) -> Result<()> {
        match given {
            Some(given) if usize::from(given) != self.count(kind) => Err(failure::coded(
                Code::CONFIG_INVALID,
                format_args!(
                    "{flag} is {given}, but the cluster in {0} has {1}. Omit {flag}, and change the number \
                     with `geminga cluster scale {flag} {given} --dir {0}`",
                    dir.display(),
                    self.count(kind)
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Changes the first broker's ports, which fails if it is running. 0 keeps the current port unless another
    /// process uses it.
    pub(super) fn change_ports(
        &mut self,
        dir: &Path,
        pulsar: Option<u16>,
        http: Option<u16>,
        runs: bool,
    ) -> Result<()> {
        let broker = self.processes.iter_mut().find(|p| p.kind == Kind::Broker);
        let broker = broker.context("cluster.json is invalid: it lists no broker")?;
        let mut changed = false;
        for (flag, port, given) in
            [("--pulsar-port", &mut broker.port, pulsar), ("--http-port", &mut broker.second_port, http)]
        {
            let wanted = match given {
                None => continue,
                Some(0) if runs || is_free(*port) => continue,
                Some(0) => ports::free::<1>()?[0],
                Some(given) => given,
            };
            if wanted != *port && runs {
                return Err(failure::coded(
                    Code::CONFIG_INVALID,
                    format_args!(
                        "{flag} is {wanted}, but the broker of the cluster in {0} is running on port {port}. \
                         Stop it first with `geminga cluster down broker --dir {0}`",
                        dir.display()
                    ),
                ));
            }
            changed |= wanted != *port;
            *port = wanted;
        }
        if changed { self.store(dir) } else { Ok(()) }
    }
}

fn is_free(port: u16) -> bool {
    std::net::TcpListener::bind(("127.0.0.1", port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(cluster: &Cluster) -> (u16, u16) {
        let broker = cluster.of(Kind::Broker);
        (broker.port, broker.second_port)
    }

    #[test]
    fn no_port_is_given_twice() {
        // If the ports were picked in two separate calls, about one cluster in 600 would get a port twice.
        for _ in 0..5000 {
            let processes = Cluster::on_free_ports(9, 0, 0).unwrap().processes;
            let ports = processes.iter().flat_map(|p| [p.port, p.second_port]).filter(|port| *port != 0);
            assert_eq!(ports.collect::<std::collections::BTreeSet<_>>().len(), 13, "{processes:?}");
        }
    }

    #[test]
    fn scaling_keeps_the_start_order_and_the_quorum() {
        let mut cluster = Cluster::on_free_ports(1, 0, 0).unwrap();
        assert_eq!(cluster.grow(Kind::Broker, 3).unwrap(), [3, 4]);
        assert_eq!(cluster.grow(Kind::Bookie, 3).unwrap(), [2, 3]);
        cluster.remove(cluster.surplus(Kind::Broker, 2).unwrap());
        assert_eq!(cluster.surplus(Kind::Broker, 2), None);
        let names: Vec<&str> = cluster.processes.iter().map(|p| p.name.as_str()).collect();
        assert_eq!(names, ["etcd", "bookie-0", "bookie-1", "bookie-2", "broker", "broker-1"]);
        assert_eq!(cluster.copies(), 1);
    }

    #[test]
    fn a_broker_whose_port_is_taken_is_given_another() {
        let dir = std::env::temp_dir().join(format!("geminga-cluster-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let other_server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = other_server.local_addr().unwrap().port();
        let mut cluster = Cluster::new(&dir, 3, 0, taken).unwrap();
        let (pulsar, _) = ports(&cluster);

        cluster.change_ports(&dir, None, None, false).unwrap();
        assert_eq!(ports(&cluster), (pulsar, taken), "nothing was asked for");
        cluster.change_ports(&dir, None, Some(8081), false).unwrap();
        assert_eq!(ports(&Cluster::load(&dir).unwrap().unwrap()), (pulsar, 8081), "kept for later starts");
        cluster.change_ports(&dir, Some(pulsar), Some(taken), false).unwrap();
        cluster.change_ports(&dir, None, Some(0), false).unwrap();
        let (_, free) = ports(&cluster);
        assert_ne!(free, taken);

        // A running broker keeps its ports, and a request to change them fails.
        cluster.change_ports(&dir, Some(0), Some(free), true).unwrap();
        let refused = cluster.change_ports(&dir, None, Some(taken), true).unwrap_err().to_string();
        assert!(refused.starts_with("GM-6004: --http-port") && refused.contains("down broker"), "{refused}");
        assert_eq!(ports(&cluster), (pulsar, free));
        cluster.check_count(&dir, Kind::Bookie, "--bookies", Some(3)).unwrap();
        let refused = cluster.check_count(&dir, Kind::Bookie, "--bookies", Some(5)).unwrap_err().to_string();
        assert!(refused.starts_with("GM-6004: --bookies is 5") && refused.contains("--dir"), "{refused}");
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
