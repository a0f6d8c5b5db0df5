//! A minimal Pulsar protocol client with one producer and one consumer. It never retries.

use bytes::{Bytes, BytesMut};
use geminga_common::ids::TransactionId;
use geminga_proto::broker_entry::BrokerEntry;
use geminga_proto::encode::{encode_command, encode_with_payload};
use geminga_proto::frame::{FrameLimits, next_frame};
use geminga_proto::metadata_view::MetadataView;
use geminga_proto::payload::parse_payload;
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::command_subscribe::{InitialPosition, SubType};
use geminga_proto::pulsar::{self as wire, BaseCommand, MessageIdData, ServerError};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub(super) const TOPIC: &str = "persistent://public/default/t";
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const JAVA: &str = "Pulsar-Java-v4.0.8";
pub(super) const GO: &str = "Pulsar-Go-v0.19.0";
pub(super) const CPP: &str = "Pulsar-CPP-v4.0.1";

/// An event that a producer receives from the broker.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Event {
    Receipt(u64),
    SendError(u64, ServerError),
    ProducerClosed,
    Disconnected,
}

pub(super) struct Received {
    pub(super) id: MessageIdData,
    pub(super) sequence_id: u64,
    pub(super) ack_set: Vec<i64>,
    /// The index in the broker entry metadata, if there is any.
    pub(super) index: Option<u64>,
}

pub(super) struct Client {
    socket: TcpStream,
    buffer: BytesMut,
}

fn command(kind: Type, set: impl FnOnce(&mut BaseCommand)) -> BaseCommand {
    let mut command = BaseCommand { r#type: kind as i32, ..Default::default() };
    set(&mut command);
    command
}

/// Encodes a SEND frame. The command never states the batch size: only the entry's metadata does.
pub(super) fn send_frame(sequence_id: u64, batch: Option<i32>, bytes: usize) -> BytesMut {
    frame_in(None, sequence_id, batch, bytes)
}

/// Like [`send_frame`]. Only the command names the transaction, as with the Go client.
pub(super) fn frame_in(
    id: Option<TransactionId>,
    sequence_id: u64,
    batch: Option<i32>,
    bytes: usize,
) -> BytesMut {
    let (txnid_most_bits, txnid_least_bits) = id.map(|id| (id.coordinator, id.number)).unzip();
    let highest_sequence_id = batch.map(|size| sequence_id + size as u64 - 1);
    let send = wire::CommandSend {
        sequence_id,
        txnid_most_bits,
        txnid_least_bits,
        highest_sequence_id,
        ..Default::default()
    };
    let metadata = wire::MessageMetadata {
        producer_name: "p".into(),
        sequence_id,
        num_messages_in_batch: batch,
        ..Default::default()
    };
    let mut out = BytesMut::new();
    encode_with_payload(
        &command(Type::Send, |c| c.send = Some(Box::new(send))),
        &metadata,
        &vec![7; bytes],
        &mut out,
    );
    out
}

impl Client {
    pub(super) async fn connect(address: SocketAddr, version: &str) -> Self {
        Self::connect_with(address, version, false).await
    }

    pub(super) async fn connect_with(address: SocketAddr, version: &str, entry_metadata: bool) -> Self {
        let mut client = Self { socket: TcpStream::connect(address).await.unwrap(), buffer: BytesMut::new() };
        let connect = wire::CommandConnect {
            client_version: version.into(),
            protocol_version: Some(21),
            feature_flags: Some(wire::FeatureFlags {
                supports_broker_entry_metadata: Some(entry_metadata),
                ..Default::default()
            }),
            ..Default::default()
        };
        client.request(command(Type::Connect, |c| c.connect = Some(Box::new(connect)))).await;
        client
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).await.unwrap();
    }

    async fn write_command(&mut self, command: BaseCommand) {
        let mut out = BytesMut::new();
        encode_command(&command, &mut out);
        self.write(&out).await;
    }

    async fn request(&mut self, command: BaseCommand) -> BaseCommand {
        self.write_command(command).await;
        self.read().await.expect("the connection stays open").0
    }

    async fn read(&mut self) -> Option<(BaseCommand, Bytes)> {
        loop {
            if let Some(frame) = next_frame(&mut self.buffer, FrameLimits::default()).unwrap() {
                return Some((prost::Message::decode(frame.command).unwrap(), frame.rest));
            }
            let read = tokio::time::timeout(TIMEOUT, self.socket.read_buf(&mut self.buffer));
            if read.await.expect("an answer in time").unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Creates the producer, or creates it again after it was closed.
    pub(super) async fn producer(&mut self) -> Result<(), (ServerError, String)> {
        self.named_producer(None).await
    }

    pub(super) async fn named_producer(&mut self, name: Option<&str>) -> Result<(), (ServerError, String)> {
        let producer_name = name.map(str::to_owned);
        let producer = wire::CommandProducer { topic: TOPIC.into(), producer_name, ..Default::default() };
        let answer = self.request(command(Type::Producer, |c| c.producer = Some(Box::new(producer)))).await;
        assert!(matches!(answer.r#type(), Type::ProducerSuccess | Type::Error), "{:?}", answer.r#type());
        answer.error.map_or(Ok(()), |error| Err((error.error(), error.message)))
    }

    pub(super) async fn send(&mut self, sequence_id: u64) {
        self.write(&send_frame(sequence_id, None, 100)).await;
    }

    /// Sends each message and waits for its receipt.
    pub(super) async fn publish(&mut self, sequence_ids: std::ops::Range<u64>) {
        for sequence_id in sequence_ids {
            self.send(sequence_id).await;
            assert_eq!(self.event().await, Event::Receipt(sequence_id));
        }
    }

    pub(super) async fn event(&mut self) -> Event {
        let Some((command, _)) = self.read().await else { return Event::Disconnected };
        match (command.r#type(), command.send_receipt, command.send_error) {
            (_, Some(receipt), _) => Event::Receipt(receipt.sequence_id),
            (_, _, Some(error)) => Event::SendError(error.sequence_id, error.error()),
            (Type::CloseProducer, ..) => Event::ProducerClosed,
            (other, ..) => panic!("unexpected {other:?}"),
        }
    }

    pub(super) async fn subscribe(&mut self, name: &str, kind: SubType, permits: u32) {
        let subscribe = wire::CommandSubscribe {
            topic: TOPIC.into(),
            subscription: name.into(),
            sub_type: kind as i32,
            initial_position: Some(InitialPosition::Earliest as i32),
            ..Default::default()
        };
        let answer =
            self.request(command(Type::Subscribe, |c| c.subscribe = Some(Box::new(subscribe)))).await;
        assert_eq!(answer.r#type(), Type::Success, "{:?}", answer.error);
        if permits > 0 {
            let flow = wire::CommandFlow { consumer_id: 0, message_permits: permits };
            self.write_command(command(Type::Flow, |c| c.flow = Some(Box::new(flow)))).await;
        }
    }

    pub(super) async fn close_consumer(&mut self) {
        let close = command(Type::CloseConsumer, |c| c.close_consumer = Some(Box::default()));
        assert_eq!(self.request(close).await.r#type(), Type::Success);
    }

    pub(super) async fn message(&mut self) -> Received {
        loop {
            let (command, rest) = self.read().await.expect("the connection stays open");
            let Some(message) = command.message else { continue };
            let parts = parse_payload(rest).unwrap();
            let sequence_id = MetadataView::parse(parts.metadata()).unwrap().sequence_id;
            let index = parts.broker_entry().and_then(|bytes| BrokerEntry::decode(bytes).unwrap().index);
            return Received { id: message.message_id, sequence_id, ack_set: message.ack_set, index };
        }
    }

    /// Acknowledges the messages of a batch whose bits are clear, without stating the batch size.
    pub(super) async fn ack(&mut self, id: &MessageIdData, ack_set: &[i64]) {
        let id = MessageIdData { ack_set: ack_set.to_vec(), ..id.clone() };
        let ack = wire::CommandAck { message_id: vec![id], request_id: Some(1), ..Default::default() };
        let answer = self.request(command(Type::Ack, |c| c.ack = Some(Box::new(ack)))).await;
        assert_eq!(answer.ack_response.expect("an ack receipt").message, None);
    }
}
