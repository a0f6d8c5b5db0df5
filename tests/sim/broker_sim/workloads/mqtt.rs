//! MQTT clients with persistent sessions, on any broker. A QoS 2 subscriber gets each message once and in order, and
//! the members of a shared subscription together get all.

use super::{eventually, first, in_time, number};
use crate::broker::Broker;
use crate::cluster::{Attempt, namespace, retry};
use crate::sim::{Seen, check, count, is_healed, note, now, pause};
use bytes::BytesMut;
use futures::FutureExt as _;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::tasks::OnFailure;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v3::{Codec, Connect, ConnectAck, ConnectAckReason, Packet, SubscribeReturnCode};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::num::NonZeroU16;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_util::codec::{Decoder as _, Encoder as _};

const PUBLISHER: &str = "mqtt-publisher";
/// Client ids and filters.
const SUBSCRIBERS: [(&str, &str); 3] =
    [("mqtt-subscriber", "t"), ("mqtt-shared-0", "$share/g/t"), ("mqtt-shared-1", "$share/g/t")];

struct Connection {
    stream: DuplexStream,
    input: BytesMut,
    codec: Codec,
    has_session: bool,
}

impl Connection {
    async fn open(broker: &Broker, client: &str) -> Attempt<Self> {
        let (stream, accepted) = tokio::io::duplex(4096);
        let server = broker.mqtt.clone();
        broker.core.tasks().spawn("mqtt connection", OnFailure::Log, async move {
            let address = ([127, 0, 0, 1], 1).into();
            let permit = ConnectionLimiter::new("mqtt", 1).admit(address, now()).unwrap();
            server.serve_duplex(None, Box::new(accepted), address, &permit, &namespace()).await;
        });
        let mut this = Self { stream, input: BytesMut::new(), codec: Codec::default(), has_session: false };
        this.send(Connect::default().client_id(client).into()).await?;
        match this.next().await? {
            Packet::ConnectAck(ConnectAck {
                return_code: ConnectAckReason::ConnectionAccepted,
                session_present,
            }) => Ok(Self { has_session: session_present, ..this }),
            other => Err(format!("{other:?}").into()),
        }
    }

    async fn send(&mut self, packet: Packet) -> Attempt {
        let mut bytes = BytesMut::new();
        self.codec.encode(packet, &mut bytes).unwrap();
        Ok(self.stream.write_all(&bytes).await?)
    }

    async fn next(&mut self) -> Attempt<Packet> {
        loop {
            match self.codec.decode(&mut self.input).unwrap() {
                Some((Packet::PingResponse, _)) => {}
                Some((packet, _)) => return Ok(packet),
                None if self.stream.read_buf(&mut self.input).await? == 0 => return Err("closed".into()),
                None => {}
            }
        }
    }

    async fn exchange(&mut self, request: Packet, expected: Packet) -> Attempt {
        self.send(request).await?;
        let response = self.next().await?;
        check!(response == expected, "order: an MQTT client got {response:?} instead of {expected:?}");
        Ok(())
    }
}

pub(super) async fn prepare() {
    for (client, filter) in SUBSCRIBERS {
        let packet_id = NonZeroU16::MIN;
        let qos = if filter == "t" { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
        let subscribe = async |broker: &Broker| {
            let request = Packet::Subscribe { packet_id, topic_filters: vec![(filter.into(), qos)] };
            let granted = Packet::SubscribeAck { packet_id, status: vec![SubscribeReturnCode::Success(qos)] };
            Connection::open(broker, client).await?.exchange(request, granted).await
        };
        retry(client, None, subscribe).await;
    }
}

/// How far the publisher is with its current message.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    New,
    Sent,
    Stored,
}

#[derive(Default)]
struct Model {
    published: Cell<u64>,
    stage: Cell<Stage>,
    /// The next number of the QoS 2 subscriber, and its packet ids that the broker has not released.
    received: Cell<u64>,
    unreleased: RefCell<BTreeSet<NonZeroU16>>,
    shared: RefCell<BTreeSet<u64>>,
}

impl Model {
    async fn publish(&self, broker: &Broker) -> Attempt {
        let mut connection = Connection::open(broker, PUBLISHER).await?;
        let mut is_last = false;
        while !is_last {
            let number = self.published.get();
            let stage = self.stage.get();
            let packet_id = NonZeroU16::MIN.saturating_add(number as u16 % 3);
            is_last = is_healed() && stage == Stage::New;
            if stage != Stage::Stored {
                let publish = Publish {
                    dup: self.stage.replace(Stage::Sent) == Stage::Sent,
                    retain: false,
                    qos: QoS::ExactlyOnce,
                    topic: "t".into(),
                    packet_id: Some(packet_id),
                    payload: number.to_string().into(),
                    properties: None,
                };
                note!("{PUBLISHER} sends {number}");
                connection
                    .exchange(Packet::Publish(publish.into()), Packet::PublishReceived { packet_id })
                    .await?;
                note!("{PUBLISHER} stored {number}");
                self.stage.set(Stage::Stored);
            }
            connection
                .exchange(Packet::PublishRelease { packet_id }, Packet::PublishComplete { packet_id })
                .await?;
            count(Seen::Confirmed);
            self.published.set(number + 1);
            self.stage.set(Stage::New);
            pause(500).await;
        }
        Ok(())
    }

    fn accept(&self, client: &str, publish: &Publish) -> Packet {
        let number = number(&publish.payload);
        let packet_id = publish.packet_id.unwrap();
        note!("{client} got {number} as packet {packet_id}");
        if publish.qos == QoS::AtLeastOnce {
            count(Seen::SharedDelivery);
            self.shared.borrow_mut().insert(number);
            return Packet::PublishAck { packet_id };
        }
        if self.unreleased.borrow_mut().insert(packet_id) {
            let expected = self.received.replace(number + 1);
            check!(number >= expected, "duplicate: {client} got {number} again");
            check!(number <= expected, "loss: {client} got {number} without {expected}");
            count(Seen::Delivered);
        }
        Packet::PublishReceived { packet_id }
    }

    async fn receive(&self, client: &str, broker: &Broker) -> Attempt {
        let mut connection = Connection::open(broker, client).await?;
        check!(connection.has_session, "loss: {client} has no session");
        loop {
            let response = match connection.next().await? {
                Packet::Publish(publish) => self.accept(client, &publish),
                Packet::PublishRelease { packet_id } => {
                    note!("{client} releases packet {packet_id}");
                    self.unreleased.borrow_mut().remove(&packet_id);
                    Packet::PublishComplete { packet_id }
                }
                other => panic!("{client} got {other:?}"),
            };
            pause(30).await;
            connection.send(response).await?;
        }
    }
}

pub(super) async fn run() {
    let model = &Model::default();
    let produce = async {
        in_time(PUBLISHER, retry(PUBLISHER, None, async |broker| model.publish(broker).await).boxed_local())
            .await;
        let missing = || (model.received.get()..model.published.get()).next();
        eventually(|| Some(format!("loss: the MQTT subscriber does not get {}", missing()?))).await;
        let missing = || (0..model.published.get()).find(|it| !model.shared.borrow().contains(it));
        eventually(|| Some(format!("loss: the shared subscription does not get {}", missing()?))).await;
    };
    let subscriber = |(client, _)| {
        retry(client, None, async move |broker| model.receive(client, broker).await).boxed_local()
    };
    first(SUBSCRIBERS.map(subscriber).into_iter().chain([produce.boxed_local()]).collect()).await;
}
