//! The topology under random requests, and routing by extra keys.

use crate::topology::{
    Binding, Destination, Exchange, Owner, Policy, Queue, Request, Routed, Row, Targets, Topology, plan,
    route,
};
use crate::wire::{Arguments, Properties, Property, Table};
use geminga_common::rng::Rng;
use std::collections::BTreeMap;

fn random_request(rng: &mut Rng) -> Request {
    let [name, other, key] = [(); 3].map(|()| rng.below(3).to_string());
    let flag = rng.below(2) == 0;
    let owner = Owner { process: 1, connection: rng.below(2) };
    let destination = if flag { Destination::Queue(other) } else { Destination::Exchange(other) };
    let binding = Binding { source: name.clone(), destination, key, arguments: Arguments::default() };
    match rng.below(16) {
        8 => Request::DeletePolicy(name),
        9 => {
            let definition = Arguments::from_json(&serde_json::json!({ "max-length": 1 })).unwrap();
            Request::SetPolicy(Policy {
                name,
                pattern: binding.key,
                apply_to: "all".into(),
                definition,
                priority: flag.into(),
                ..Policy::default()
            })
        }
        0 | 1 => Request::DeclareExchange(Exchange { name, auto_delete: flag, ..Exchange::default() }),
        2 | 3 => Request::DeclareQueue(Queue { name, owner: flag.then_some(owner), ..Queue::default() }),
        4 => Request::DeleteExchange { name, if_unused: flag },
        5 => Request::DeleteQueue { name, id: 0 },
        6 => Request::CloseConnection(owner),
        7 => Request::Unbind(binding),
        _ => Request::Bind(binding),
    }
}

fn assigned_policies(topology: &Topology) -> Vec<Option<&str>> {
    let of_queues = topology.queues.values().map(|it| it.applied.as_ref().map(|it| it.policy.as_str()));
    of_queues.chain(topology.exchanges.values().map(|it| it.policy().map(|it| it.name.as_str()))).collect()
}

#[test]
fn requests_are_idempotent_and_every_prefix_of_their_changes_recovers() {
    let mut rng = Rng::seeded(1);
    let mut topology = Topology::new(Vec::new());
    let mut stored = BTreeMap::new();
    for _ in 0..3000 {
        let request = random_request(&mut rng);
        let Ok(changes) = plan(&topology, &request) else { continue };
        for change in changes {
            stored.extend([change.encode()]);
            topology.apply(change);
            let rows: Vec<_> = stored.values().flatten().map(|value| Row::decode(value).unwrap()).collect();
            let loaded = Topology::new(rows.clone());
            assert_eq!(loaded.snapshot(), topology.snapshot());
            assert_eq!(assigned_policies(&loaded), assigned_policies(&topology));
            for row in rows {
                let Row::Binding(binding) = row else { continue };
                assert_eq!(
                    plan(&topology, &Request::Bind(binding)),
                    Ok(Vec::new()),
                    "a binding lacks an end"
                );
            }
        }
        assert_eq!(plan(&topology, &request), Ok(Vec::new()));
    }
}

#[test]
fn cc_and_bcc_add_one_copy_per_queue() {
    let rows = ["a", "b", "c", "d"].map(|name| Row::Queue(Queue { name: name.into(), ..Queue::default() }));
    let headers = Table(b"\x02CCA\0\0\0\x0cS\0\0\0\x01aS\0\0\0\x01b\x03BCCA\0\0\0\x06S\0\0\0\x01c");
    let mut targets = Targets::default();
    let mut properties = Properties::default();
    properties.set(Property::Headers, Some(headers.0));
    route(
        &Topology::new(rows.into()),
        "",
        Routed { routing_key: "a", properties: &properties, may_wait: true, is_bridged: &|| false },
        &mut targets,
    );
    let mut names: Vec<_> = targets.queues.iter().map(|queue| &queue.declared.name).collect();
    names.sort();
    assert_eq!(names, ["a", "b", "c"]);
}
