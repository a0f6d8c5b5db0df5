//! Permissions in a virtual host, on a real core.

use crate::access::Access;
use crate::topology::{Binding, Destination, Exchange, Queue, Request};
use crate::wire::{Arguments, Value};
use geminga_broker_auth::Credentials;
use geminga_broker_gateway::session::LoginRequest;
use geminga_broker_node::testing::auth::secure_node;
use geminga_broker_node::testing::{Plugins, TestCluster};
use geminga_common::names::NamespaceName;

#[tokio::test]
async fn changes_that_redirect_messages_need_more_than_one_grant() {
    let cluster = TestCluster::new(3);
    let node = secure_node(&cluster, Plugins::default()).await;
    let core = node.core().clone();
    let queue = Queue { name: "q".into(), ..Queue::default() };
    let mut arguments = Arguments::default();
    let bind = |destination| {
        Request::Bind(Binding {
            source: "x".into(),
            destination,
            key: String::new(),
            arguments: Arguments::default(),
        })
    };
    Value::string("").put_named(&mut arguments.0, "x-dead-letter-exchange");
    let cases = [
        (Request::DeclareQueue(queue.clone()), "producer consumer admin"),
        (Request::DeclareQueue(Queue { arguments, ..queue }), "admin"),
        (Request::DeclareExchange(Exchange::default()), "producer consumer admin"),
        (Request::DeclareExchange(Exchange { alternate: Some("y".into()), ..Exchange::default() }), "admin"),
        (bind(Destination::Queue("q".into())), "consumer admin"),
        (bind(Destination::Exchange("y".into())), "admin"),
        (Request::DeleteExchange { name: "x".into(), if_unused: false }, "admin"),
    ];
    for role in ["nobody", "topic-consumer", "producer", "consumer", "admin"] {
        let credentials = Credentials::Token(role.as_bytes().into());
        let login = LoginRequest { credentials, original_principal: None, client: "test".into() };
        let session = login.authenticate(&core).await.unwrap().session;
        let mut access = Access::new(session, NamespaceName::parse("own/ns").unwrap(), String::new());
        assert_eq!(access.refresh().is_ok(), role != "nobody");
        for (request, allowed) in &cases {
            assert_eq!(access.check_change(request).is_ok(), allowed.contains(role), "{role} {request:?}");
        }
    }
}
