//! Recognises a client's protocol by its first bytes, to say why a port cannot serve it.

/// What a client speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)] // the variants are the names of protocols
pub enum Spoken {
    Pulsar,
    Kafka,
    Mqtt,
    Amqp,
    Nsq,
    Remoting,
    Http,
    Http2,
    Tls,
    /// One that Geminga does not serve, with its name and with advice.
    Unsupported(&'static str, &'static str),
}

const USE_AMQP: &str = "Use a client for AMQP 0-9-1 or 1.0";
const USE_ANOTHER: &str = "Use a client for Pulsar, Kafka, MQTT, AMQP, NSQ or RocketMQ";
const HTTP_METHODS: [&[u8]; 7] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH "];

/// A CONNECT packet has its type, a length of up to four bytes, the protocol's name and its level.
fn mqtt(opening: &[u8]) -> Option<Spoken> {
    let length = opening.strip_prefix(&[0x10])?;
    let rest = &length[length.iter().position(|byte| *byte < 0x80)? + 1..];
    // Bridges set the highest bit of the level.
    let level = |name: &[u8]| Some(rest.strip_prefix(name)?.first()? & 0x7f);
    match (level(b"\0\x04MQTT"), level(b"\0\x06MQIsdp")) {
        (Some(4 | 5), _) | (_, Some(3)) => Some(Spoken::Mqtt),
        (None, None) => None,
        _ => Some(Spoken::Unsupported("an unknown version of MQTT", "Use MQTT 3.1, 3.1.1 or 5")),
    }
}

/// The protocols whose frames start with a size of four bytes.
fn framed(opening: &[u8]) -> Option<Spoken> {
    let (size, rest) = opening.split_first_chunk::<4>().filter(|(size, _)| size[0] < 8)?;
    let size = u32::from_be_bytes(*size);
    let (head, body) = rest.split_first_chunk::<4>()?;
    let length = u32::from_be_bytes(*head);
    match (*head, body) {
        _ if rest.starts_with(b"\x01ActiveMQ") => Some(Spoken::Unsupported("OpenWire", USE_ANOTHER)),
        (_, [0x08, 1..=0x7f, ..]) if size.checked_sub(4) == Some(length) => Some(Spoken::Pulsar),
        ([0, ..], [b'{', b'"', ..]) | ([1, 0, ..], _) => Some(Spoken::Remoting),
        // The first request has the properties of the client, and no client id of Kafka's length.
        ([0, 17, 0, 1], [_, _, _, _, 0, 0, 0, 1..=0x40]) => {
            Some(Spoken::Unsupported("RabbitMQ's stream protocol", "Read and write streams with AMQP"))
        }
        ([0, 0..=0x7f, 0, _], _) => Some(Spoken::Kafka),
        _ => None,
    }
}

impl Spoken {
    /// `None` if the bytes start no known protocol.
    pub(crate) fn of(opening: &[u8]) -> Option<Self> {
        let starts = |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| opening.starts_with(prefix));
        Some(match opening {
            [0x16, 0x03, ..] => Self::Tls,
            _ if starts(&[b"AMQP\0\0\x09\x01", b"AMQP\0\x01\0\0", b"AMQP\x03\x01\0\0"]) => Self::Amqp,
            _ if starts(&[b"AMQP\x02\x01\0\0"]) => {
                Self::Unsupported("TLS within AMQP 1.0", "Connect to the TLS port")
            }
            [b'A', b'M', b'Q', b'P', _, _, _, _, ..] => Self::Unsupported("AMQP 0-8, 0-9 or 0-10", USE_AMQP),
            [b' ', b' ', b'V', b'2', ..] => Self::Nsq,
            [b' ', b' ', b'V', _, ..] => {
                Self::Unsupported("an unknown version of NSQ", "Use a client for V2")
            }
            _ if starts(&[b"PRI * HTTP/2"]) => Self::Http2,
            _ if starts(&HTTP_METHODS) => Self::Http,
            _ if starts(&[b"CONNECT\n", b"CONNECT\r\n", b"STOMP"]) => Self::Unsupported("STOMP", USE_ANOTHER),
            _ if starts(&[b"CONNECT {"]) => Self::Unsupported("NATS", USE_ANOTHER),
            _ if starts(&[b"ARTEMIS"]) => Self::Unsupported("Artemis's core protocol", USE_ANOTHER),
            _ if starts(&[b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"]) => {
                Self::Unsupported("the PROXY protocol", "Turn it off in the load balancer")
            }
            _ => return mqtt(opening).or_else(|| framed(opening)),
        })
    }

    /// Its name, and what to do if a client speaks it on another port.
    pub(crate) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Pulsar => ("Pulsar", "Connect to `pulsar_port`"),
            Self::Kafka => ("Kafka", "Connect to `kafka_port`"),
            Self::Mqtt => ("MQTT", "Connect to `mqtt_port`"),
            Self::Amqp => ("AMQP", "Connect to `amqp_port`"),
            Self::Nsq => ("NSQ", "Connect to `nsq_port`"),
            Self::Remoting => ("RocketMQ's Remoting", "Connect to `rocketmq_port`"),
            Self::Http => ("HTTP", "Connect to `http_port`"),
            Self::Http2 => ("HTTP/2", "Use HTTP/1.1, or for RocketMQ's gRPC connect to `rocketmq_port`"),
            Self::Tls => ("TLS", "Connect to the protocol's TLS port, or turn TLS off in the client"),
            Self::Unsupported(name, advice) => (name, advice),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    const OPENINGS: [(&[u8], &str); 12] = [
        (b"\0\0\0\x2b\0\0\0\x27\x08\x02\x12\x23", "Pulsar"),
        (b"\0\0\0\x24\0\x12\0\x03\0\0\0\x01\0\x07rd", "Kafka"),
        (b"\0\0\0\x24\0\x11\0\x01\0\0\0\x01\0\x07rd", "Kafka"),
        (b"\0\0\0\x90\0\x11\0\x01\0\0\0\x01\0\0\0\x06", "RabbitMQ's stream protocol"),
        (b"\0\0\0\x88\0\0\0\x84{\"code\":", "RocketMQ's Remoting"),
        (b"\0\0\x01\x3b\x01ActiveMQ\0\0\0", "OpenWire"),
        (b"\x10\x90\x01\0\x04MQTT\x84", "MQTT"),
        (b"\x10\x10\0\x04MQTT\x06", "an unknown version of MQTT"),
        (b"AMQP\x03\x01\0\0", "AMQP"),
        (b"AMQP\x01\x01\x08\0", "AMQP 0-8, 0-9 or 0-10"),
        (b"CONNECT\naccept-v", "STOMP"),
        (b"\x16\x03\x01\x02\0", "TLS"),
    ];

    #[test]
    fn protocols_are_told_apart() {
        for (opening, name) in OPENINGS {
            assert_eq!(Spoken::of(opening).map(|it| it.describe().0), Some(name));
        }
    }

    #[test]
    fn changed_and_incomplete_openings_do_not_panic() {
        let mut rng = Rng::seeded(1);
        for (opening, _) in OPENINGS.iter().cycle().take(2000) {
            let mut bytes = opening.to_vec();
            bytes[rng.below(opening.len() as u64) as usize] = rng.next_u64() as u8;
            bytes.truncate(rng.below(17) as usize);
            assert!(bytes.len() >= 2 || Spoken::of(&bytes).is_none());
            assert!(Spoken::of(&bytes).is_none_or(|it| !it.describe().1.is_empty()));
        }
    }
}
