//! The least that a server must do to acknowledge a Pulsar producer durably. `tests/bench limit` compares Geminga with it.
//!
//! One thread for each connection reads into an aligned buffer, verifies the checksums, writes that buffer with a sync, and
//! sends the receipts. There are no topics, and nothing is ever read back.
//!
//! ```text
//! bare_loop PORT FILE
//! ```

#![allow(clippy::disallowed_methods)] // a benchmark of real threads and disks

use bytes::{Buf as _, Bytes, BytesMut};
use geminga_proto::checksum::crc32c;
use geminga_proto::decode::{decode_command, decode_send, peek_type};
use geminga_proto::encode::{encode_command, send_receipt};
use geminga_proto::frame::needed;
use geminga_proto::payload::MAGIC_CHECKSUM;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_lookup_topic_response::LookupType;
use geminga_proto::pulsar::{self as wire, BaseCommand};
use rustix::fs::{Mode, OFlags};
use std::error::Error;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const PAGE: usize = 4096;
/// A buffer that is aligned to this size can be backed by huge pages.
const HUGE_PAGE: usize = 2 << 20;
const BUFFER_BYTES: usize = 2 * HUGE_PAGE;
/// Writes wrap around at the end of the file.
const FILE_BYTES: u64 = 256 << 20;
/// After a small read with several sends, a pause collects more for the next write, as Geminga's own does.
const PAUSE: Duration = Duration::from_micros(500);
const PAUSE_BELOW_BYTES: usize = 256 << 10;
const PAUSE_FROM_SENDS: u64 = 4;

struct Journal {
    file: File,
    written: AtomicU64,
}

impl Journal {
    /// Fills the file first, so that later writes change no metadata.
    fn create(path: &str) -> Result<Self> {
        let mut plain = File::create(path)?;
        let zeroes = vec![0; BUFFER_BYTES];
        (0..=FILE_BYTES).step_by(BUFFER_BYTES).try_for_each(|_| plain.write_all(&zeroes))?;
        plain.sync_all()?;
        let file = rustix::fs::open(path, OFlags::WRONLY | OFlags::DIRECT | OFlags::DSYNC, Mode::empty())?;
        Ok(Self { file: file.into(), written: AtomicU64::new(0) })
    }

    fn write(&self, pages: &[u8]) -> std::io::Result<()> {
        self.file.write_all_at(pages, self.written.fetch_add(pages.len() as u64, Relaxed) % FILE_BYTES)
    }
}

/// The answer to a command other than `SEND`.
fn answer(request: BaseCommand, url: &str) -> Result<BaseCommand> {
    let mut answer = BaseCommand::default();
    let kind = if let Some(connect) = request.connect {
        let protocol_version = connect.protocol_version;
        answer.connected = Some(wire::CommandConnected { protocol_version, ..Default::default() }.into());
        Type::Connected
    } else if let Some(asked) = request.partition_metadata {
        let metadata = wire::CommandPartitionedTopicMetadataResponse {
            request_id: asked.request_id,
            partitions: Some(0),
            ..Default::default()
        };
        answer.partition_metadata_response = Some(metadata.into());
        Type::PartitionedMetadataResponse
    } else if let Some(asked) = request.lookup_topic {
        let owner = wire::CommandLookupTopicResponse {
            request_id: asked.request_id,
            response: Some(LookupType::Connect as i32),
            broker_service_url: Some(url.to_owned()),
            ..Default::default()
        };
        answer.lookup_topic_response = Some(owner.into());
        Type::LookupResponse
    } else if let Some(asked) = request.producer {
        let producer = wire::CommandProducerSuccess {
            request_id: asked.request_id,
            producer_name: "producer".to_owned(),
            ..Default::default()
        };
        answer.producer_success = Some(producer.into());
        Type::ProducerSuccess
    } else if request.ping.is_some() {
        answer.pong = Some(Default::default());
        Type::Pong
    } else {
        return Err(format!("unexpected command of type {}", request.r#type).into());
    };
    Ok(BaseCommand { r#type: kind as i32, ..answer })
}

fn serve(mut socket: TcpStream, journal: &Journal, url: &str) -> Result<()> {
    socket.set_nodelay(true)?;
    let mut memory = vec![0; BUFFER_BYTES + HUGE_PAGE];
    let start = memory.as_ptr().align_offset(HUGE_PAGE);
    let buffer = &mut memory[start..start + BUFFER_BYTES];
    let mut out = BytesMut::new();
    let mut filled = 0;
    let mut entries = 0;
    loop {
        match socket.read(&mut buffer[filled..])? {
            0 => return Ok(()),
            read => filled += read,
        }
        let entries_before = entries;
        let mut end = 0;
        while let Some(frame) = buffer[end..filled].get(..needed(&buffer[end..filled])) {
            end += frame.len();
            let mut rest = &frame[size_of::<u32>()..];
            let command_bytes = rest.try_get_u32()? as usize;
            let (command, mut rest) = rest.split_at_checked(command_bytes).ok_or("a frame is too short")?;
            if peek_type(command) != Some(Type::Send as i32) {
                encode_command(&answer(decode_command(Bytes::copy_from_slice(command))?, url)?, &mut out);
                continue;
            }
            if rest.try_get_u16()? != MAGIC_CHECKSUM || rest.try_get_u32()? != crc32c(rest) {
                return Err("a checksum is wrong".into());
            }
            let send = decode_send(command)?;
            send_receipt(send.producer_id, send.sequence_id, send.highest_sequence_id, 0, entries, &mut out);
            entries += 1;
        }
        if entries > entries_before {
            journal.write(&buffer[..end.next_multiple_of(PAGE)])?;
        }
        socket.write_all(&out)?;
        out.clear();
        buffer.copy_within(end..filled, 0);
        filled -= end;
        if entries - entries_before >= PAUSE_FROM_SENDS && end < PAUSE_BELOW_BYTES {
            std::thread::sleep(PAUSE);
        }
    }
}

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [port, path] = &arguments[..] else { return Err("usage: bare_loop PORT FILE".into()) };
    let journal = &Journal::create(path)?;
    let listener = TcpListener::bind(("127.0.0.1", port.parse()?))?;
    let url = &format!("pulsar://{}", listener.local_addr()?);
    writeln!(std::io::stdout(), "ready: {url}")?;
    std::thread::scope(|scope| {
        loop {
            let (socket, _) = listener.accept()?;
            scope.spawn(move || {
                serve(socket, journal, url).or_else(|error| writeln!(std::io::stderr(), "{error}"))
            });
        }
    })
}
