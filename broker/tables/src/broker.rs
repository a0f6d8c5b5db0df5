//! The connection to the broker, which is this process's standard input.

use anyhow::{Context as _, Result};
use geminga_proto_tables::files::{self, Kind};
use geminga_proto_tables::{
    Answer, Job, Outcome, PART_BYTES, PREFIX_BYTES, Request, frame_sizes, frame_start,
};
use serde::de::DeserializeOwned;
use std::io::{self, Read as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

pub struct Broker {
    socket: UnixStream,
    location: String,
}

pub fn now_ms() -> u64 {
    chrono::Utc::now().timestamp_millis() as u64
}

pub fn random() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

pub fn new_name(kind: Kind) -> String {
    files::name(kind, now_ms(), random())
}

fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<(T, Vec<u8>)> {
    let mut prefix = [0; PREFIX_BYTES];
    socket.read_exact(&mut prefix)?;
    let [head, body] = frame_sizes(prefix)?.map(|size| {
        let mut bytes = vec![0; size];
        socket.read_exact(&mut bytes).map(|()| bytes)
    });
    Ok((serde_json::from_slice(&head?)?, body?))
}

impl Broker {
    pub fn connect() -> Result<(Self, Job)> {
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let (job, _) = receive::<Job>(&socket).context("cannot read the job")?;
        Ok((Self { socket, location: job.location.clone() }, job))
    }

    fn send(&self, request: &Request, body: &[u8]) -> io::Result<()> {
        (&self.socket).write_all(&frame_start(request, body.len())?)?;
        (&self.socket).write_all(body)
    }

    pub fn ask(&self, request: &Request, body: &[u8]) -> io::Result<(Answer, Vec<u8>)> {
        self.send(request, body)?;
        receive(&self.socket)
    }

    pub fn finish(&self, outcome: Result<Outcome, String>) -> io::Result<()> {
        self.send(&Request::Done(outcome), &[])
    }

    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.location)
    }

    /// `None` for a file that another engine has written elsewhere.
    pub fn name_of<'a>(&self, url: &'a str) -> Option<&'a str> {
        url.strip_prefix(&self.location)?.strip_prefix('/')
    }

    pub fn read(&self, url: &str, size: Option<u64>) -> Result<Vec<u8>> {
        let name = self.name_of(url).with_context(|| format!("{url} is outside the table's location"))?;
        Ok(self.ask(&Request::Read(name.to_owned(), size), &[])?.1)
    }

    pub fn upload(&self, name: String) -> Upload<'_> {
        Upload { broker: self, name, part: Vec::new(), size: 0 }
    }

    pub fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut upload = self.upload(name.to_owned());
        upload.write_all(bytes)?;
        upload.finish().map(drop)
    }
}

/// A file that is being written. It exists only after [`Self::finish`].
pub struct Upload<'a> {
    broker: &'a Broker,
    name: String,
    part: Vec<u8>,
    size: u64,
}

impl Upload<'_> {
    fn send(&mut self, is_last: bool) -> io::Result<()> {
        self.broker.ask(&Request::Write { name: self.name.clone(), is_last }, &self.part)?;
        self.size += self.part.len() as u64;
        self.part.clear();
        Ok(())
    }

    /// Returns the file's URL and size.
    pub fn finish(&mut self) -> io::Result<(String, u64)> {
        self.send(true)?;
        Ok((self.broker.url_of(&self.name), self.size))
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == PART_BYTES && !bytes.is_empty() {
            self.send(false)?;
        }
        let taken = bytes.len().min(PART_BYTES - self.part.len());
        self.part.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
