//! Tries every command as every kind of caller, on its own and on another tenant.

use super::*;
use geminga_broker_node::testing::auth::{CALLERS, Caller, Level, secure_node};
use geminga_proto::pulsar::base_command::Type;
use geminga_proto::pulsar::{self as wire, ServerError};

/// The level that a command needs, or `None` if it names no resource. The match has no default arm, so a new
/// command does not compile without a row.
fn level(kind: Type) -> Option<Level> {
    use Type::*;
    match kind {
        Lookup | PartitionedMetadata | GetSchema | ScalableTopicLookup => Some(Level::Client),
        GetTopicsOfNamespace | WatchTopicList | WatchScalableTopics => Some(Level::NamespaceClient),
        Producer | GetOrCreateSchema | AddPartitionToTxn => Some(Level::Producer),
        Subscribe | AddSubscriptionToTxn | ScalableTopicSubscribe => Some(Level::Subscriber),
        // These use a producer or consumer that was authorized on the same connection.
        Send
        | CloseProducer
        | Flow
        | Ack
        | Seek
        | Unsubscribe
        | CloseConsumer
        | RedeliverUnacknowledgedMessages
        | GetLastMessageId
        | ConsumerStats => None,
        WatchTopicListClose | ScalableTopicClose | ScalableTopicUnsubscribe | WatchScalableTopicsClose => {
            None
        }
        Connect | AuthResponse | Ping | Pong => None,
        // Open to every role; the coordinator checks the owner.
        NewTxn | EndTxn | TcClientConnectRequest | WatchTcAssignments | WatchTcAssignmentsClose => None,
        // Always refused.
        EndTxnOnPartition | EndTxnOnSubscription => None,
        // Only brokers send these.
        Connected
        | SendReceipt
        | SendError
        | Message
        | Success
        | Error
        | ProducerSuccess
        | PartitionedMetadataResponse
        | LookupResponse
        | ConsumerStatsResponse
        | ReachedEndOfTopic
        | GetLastMessageIdResponse
        | ActiveConsumerChange
        | GetTopicsOfNamespaceResponse
        | GetSchemaResponse
        | AuthChallenge
        | AckResponse
        | GetOrCreateSchemaResponse
        | NewTxnResponse
        | AddPartitionToTxnResponse
        | AddSubscriptionToTxnResponse
        | EndTxnResponse
        | EndTxnOnPartitionResponse
        | EndTxnOnSubscriptionResponse
        | TcClientConnectResponse
        | WatchTopicListSuccess
        | WatchTopicUpdate
        | ScalableTopicUpdate
        | ScalableTopicSubscribeResponse
        | ScalableTopicAssignmentUpdate
        | WatchScalableTopicsUpdate
        | WatchTcAssignmentsUpdate
        | TopicMigrated => None,
    }
}

fn command(kind: Type, tenant: &str) -> BaseCommand {
    let mut c = BaseCommand { r#type: kind as i32, ..Default::default() };
    let topic = format!("{tenant}/ns/t");
    match kind {
        Type::Lookup => c.lookup_topic.get_or_insert_default().topic = topic,
        Type::PartitionedMetadata => c.partition_metadata.get_or_insert_default().topic = topic,
        Type::GetSchema => c.get_schema.get_or_insert_default().topic = topic,
        Type::GetTopicsOfNamespace => {
            c.get_topics_of_namespace.get_or_insert_default().namespace = format!("{tenant}/ns")
        }
        Type::WatchTopicList => c.watch_topic_list.get_or_insert_default().namespace = format!("{tenant}/ns"),
        Type::Producer => c.producer.get_or_insert_default().topic = topic,
        Type::GetOrCreateSchema => c.get_or_create_schema.get_or_insert_default().topic = topic,
        Type::Subscribe => {
            let subscribe = c.subscribe.get_or_insert_default();
            subscribe.topic = topic;
            subscribe.subscription = "s".to_owned();
            subscribe.sub_type = wire::command_subscribe::SubType::Shared as i32;
        }
        Type::AddPartitionToTxn => c.add_partition_to_txn.get_or_insert_default().partitions.push(topic),
        Type::AddSubscriptionToTxn => {
            let subscription = wire::Subscription { topic, subscription: "s".to_owned() };
            c.add_subscription_to_txn.get_or_insert_default().subscription.push(subscription);
        }
        Type::ScalableTopicLookup => {
            c.scalable_topic_lookup.get_or_insert_default().topic = format!("topic://{topic}")
        }
        Type::WatchScalableTopics => {
            c.watch_scalable_topics.get_or_insert_default().namespace = format!("{tenant}/ns")
        }
        Type::ScalableTopicSubscribe => {
            let subscribe = c.scalable_topic_subscribe.get_or_insert_default();
            subscribe.topic = topic;
            subscribe.subscription = "s".to_owned();
        }
        other => panic!("no example of {other:?}"),
    }
    c
}

pub(super) fn error_of(c: &BaseCommand) -> Option<ServerError> {
    let codes = [
        c.add_partition_to_txn_response.as_ref().and_then(|it| it.error),
        c.add_subscription_to_txn_response.as_ref().and_then(|it| it.error),
        c.error.as_ref().map(|it| it.error),
        c.lookup_topic_response.as_ref().and_then(|it| it.error),
        c.partition_metadata_response.as_ref().and_then(|it| it.error),
        c.get_schema_response.as_ref().and_then(|it| it.error_code),
        c.get_or_create_schema_response.as_ref().and_then(|it| it.error_code),
        c.scalable_topic_update.as_ref().and_then(|it| it.error),
        c.scalable_topic_subscribe_response.as_ref().and_then(|it| it.error),
        c.watch_scalable_topics_update.as_ref().and_then(|it| it.error),
    ];
    codes.into_iter().flatten().next().map(|code| code.try_into().unwrap())
}

async fn secure_server() -> SocketAddr {
    let plugins = Plugins { formats: EntryFormats(vec![Arc::new(PulsarFormat)]), ..Plugins::default() };
    listen(&TestNode::new(secure_node(&TestCluster::new(1), plugins).await))
}

pub(super) async fn open(address: SocketAddr, connect: wire::CommandConnect) -> (TestClient, BaseCommand) {
    let mut client =
        TestClient { socket: TcpStream::connect(address).await.unwrap(), buffer: BytesMut::new() };
    let connect =
        BaseCommand { r#type: Type::Connect as i32, connect: Some(Box::new(connect)), ..Default::default() };
    let answer = client.request(&connect).await;
    (client, answer)
}

async fn connect(address: SocketAddr, caller: &Caller) -> TestClient {
    let connect = wire::CommandConnect {
        auth_method_name: Some("token".to_owned()),
        auth_data: Some(caller.proxy.unwrap_or(caller.role).into()),
        original_principal: caller.proxy.map(|_| caller.role.to_owned()),
        ..Default::default()
    };
    let (client, answer) = open(address, connect).await;
    assert!(answer.connected.is_some(), "{caller:?}: {answer:?}");
    client
}

#[tokio::test]
async fn every_command_allows_exactly_the_callers_of_its_level() {
    let address = secure_server().await;
    let commands = (0..256).filter_map(|number| Type::try_from(number).ok());
    for (kind, level) in commands.filter_map(|kind| Some((kind, level(kind)?))) {
        for (caller, tenant) in CALLERS.iter().flat_map(|caller| [(caller, "own"), (caller, "other")]) {
            let answer = connect(address, caller).await.request(&command(kind, tenant)).await;
            let is_denied = error_of(&answer) == Some(ServerError::AuthorizationError);
            assert_ne!(
                is_denied,
                caller.may(level, tenant),
                "{kind:?} on {tenant} as {caller:?}: {answer:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_consumer_id_of_another_connection_gives_no_access() {
    let address = secure_server().await;
    let caller = |role| CALLERS.iter().find(|caller| caller.role == role).unwrap();
    let mut owner = connect(address, caller("consumer")).await;
    let mut other = connect(address, caller("nobody")).await;
    assert!(owner.request(&command(Type::Subscribe, "own")).await.success.is_some());
    let unsubscribe = BaseCommand {
        r#type: Type::Unsubscribe as i32,
        unsubscribe: Some(Box::default()),
        ..Default::default()
    };
    assert!(other.request(&unsubscribe).await.error.is_some());
    assert!(owner.request(&unsubscribe).await.success.is_some());
}

#[tokio::test]
async fn an_initial_subscription_needs_the_consume_permission() {
    let caller = CALLERS.iter().find(|caller| caller.role == "producer").unwrap();
    let mut producer = command(Type::Producer, "own");
    producer.producer.get_or_insert_default().initial_subscription_name = Some("new".to_owned());
    let answer = connect(secure_server().await, caller).await.request(&producer).await;
    assert_eq!(error_of(&answer), Some(ServerError::AuthorizationError));
}

#[tokio::test]
async fn missing_unknown_and_oversized_credentials_get_an_error_and_are_disconnected() {
    let address = secure_server().await;
    for (method, bytes) in [("none", 0), ("tls", 0), ("sasl", 4), ("token", 1 << 20)] {
        let auth_method_name = Some(method.to_owned());
        let auth_data = Some(vec![b'x'; bytes].into());
        let (mut client, answer) =
            open(address, wire::CommandConnect { auth_method_name, auth_data, ..Default::default() }).await;
        assert_eq!(error_of(&answer), Some(ServerError::AuthenticationError), "{method}");
        assert_eq!(client.next().await, None, "{method}");
    }
}
