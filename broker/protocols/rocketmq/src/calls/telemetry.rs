//! The telemetry stream: answers a client's settings, without which it does not start, and carries check-backs.

use super::check_back::{Check, CheckBack};
use super::oversized::{FIELD_BYTES, fit};
use super::transactions::id_text;
use crate::client::Client;
use crate::grpc::{Budgets, Output, REQUEST_BYTES_MAX, Requests, Responses, decode};
use crate::message::{ID, property, to_wire};
use crate::settings::GroupSettings;
use crate::wire::{
    ClientType, Code, CustomizedBackoff, Empty, ExponentialBackoff, RecoverOrphanedTransactionCommand,
    RetryPolicy, Settings, Status, SystemProperties, TelemetryCommand, Time, ok,
};
use std::sync::Arc;
use tokio::sync::mpsc;

const PUSH_BATCH_SIZE: i32 = 32;
const PUSH_WAIT_MS: u64 = 20_000;
const ENTRIES_MAX: usize = 4096;

pub(super) async fn serve(
    client: &Arc<Client>,
    check_back: &Arc<CheckBack>,
    requests: &mut Requests<'_>,
    responses: &mut Responses,
    budgets: &Budgets,
) -> Result<(), Status> {
    let (sender, mut checks) = mpsc::channel(1);
    let mut registration = None;
    loop {
        let mut command = TelemetryCommand { status: ok(), ..TelemetryCommand::default() };
        tokio::select! {
            request = requests.next(REQUEST_BYTES_MAX) => {
                let Some(request) = request? else { return Ok(()) };
                let Some(settings) = decode::<TelemetryCommand>(request)?.settings else { continue };
                let settings = command.settings.insert(answer(client, settings).await?);
                if settings.publishing.is_some() && registration.is_none() {
                    registration = Some(check_back.register(client.clone(), sender.clone()));
                }
            }
            Some(check) = checks.recv() => match to_command(client, *check).await {
                Ok(check) => command.recover_orphaned_transaction_command = Some(check),
                Err(_) => continue,
            },
            error = client.logged_out() => return Err(error),
        }
        responses.send(Output::of(&command).charged(budgets)?);
    }
}

async fn to_command(
    client: &Client,
    Check { id, topic, message, queue, .. }: Check,
) -> Result<RecoverOrphanedTransactionCommand, Status> {
    let transaction_id = id_text(&topic.name, id, property(&message, ID).unwrap_or_default());
    let system = SystemProperties {
        store_host: client.deps.address.clone(),
        store_timestamp: Some(Time::from_ms(client.now_ms())),
        queue_id: queue as i32,
        queue_offset: Some(0),
        delivery_attempt: Some(1),
        ..SystemProperties::default()
    };
    let message = to_wire(message, topic, system);
    let message = Some(fit(client, message, 3 * FIELD_BYTES + transaction_id.len()).await?);
    Ok(RecoverOrphanedTransactionCommand { message, transaction_id })
}

async fn answer(client: &Client, mut settings: Settings) -> Result<Settings, Status> {
    match settings.client_type() {
        ClientType::Producer => for_producer(client, &mut settings)?,
        ClientType::PushConsumer | ClientType::SimpleConsumer => for_consumer(client, &mut settings).await?,
        ClientType::Unspecified => return Err(Code::UnrecognizedClientType.with("unknown client type")),
        _ => return Err(Code::NotImplemented.with("pull and lite consumers are not supported")),
    }
    Ok(Settings { metric: Some(Empty {}), ..settings })
}

fn for_producer(client: &Client, settings: &mut Settings) -> Result<(), Status> {
    let publishing = settings.publishing.get_or_insert_default();
    let core = &client.deps.core;
    for topic in &publishing.topics {
        client.add_produced(&*client.topic(Some(topic))?, false);
    }
    publishing.max_body_size =
        core.size_limits().announced(core.clock().mono()).try_into().unwrap_or(i32::MAX);
    publishing.validate_message_type = true;
    let backoff = ExponentialBackoff {
        initial: Some(Time::from_ms(10)),
        max: Some(Time::from_ms(1000)),
        multiplier: 2.0,
    };
    settings.backoff_policy =
        Some(RetryPolicy { max_attempts: 3, exponential_backoff: Some(backoff), customized_backoff: None });
    settings.subscription = None;
    Ok(())
}

/// A client has one policy for all its topics. It gets that of the first FIFO topic by name, or else of the first.
async fn for_consumer(client: &Client, settings: &mut Settings) -> Result<(), Status> {
    settings.publishing = None;
    let subscription = settings.subscription.get_or_insert_default();
    let mut groups = Vec::new();
    Code::BadRequest
        .unless(subscription.subscriptions.len() <= ENTRIES_MAX, "a consumer has at most 4096 topics")?;
    for entry in &subscription.subscriptions {
        match client.group(entry.topic.as_ref(), subscription.group.as_ref()).await {
            Ok(opened) => groups.push(opened),
            // Polls of this topic report the error, and the client's other topics keep working.
            Err(error)
                if matches!(
                    error.code(),
                    Code::Forbidden | Code::TopicNotFound | Code::ConsumerGroupNotFound
                ) => {}
            Err(error) => return Err(error),
        }
    }
    let first = groups.iter().min_by_key(|(topic, group)| (!group.settings.is_fifo, topic.name.as_str()));
    let GroupSettings { is_fifo, max_attempts, retry_delays_ms } =
        first.map(|it| it.1.settings.clone()).unwrap_or_default();
    subscription.fifo = Some(is_fifo);
    subscription.receive_batch_size = Some(PUSH_BATCH_SIZE);
    subscription.long_polling_timeout = Some(Time::from_ms(PUSH_WAIT_MS));
    settings.backoff_policy = Some(RetryPolicy {
        max_attempts: max_attempts as i32,
        exponential_backoff: None,
        customized_backoff: Some(CustomizedBackoff {
            next: retry_delays_ms.into_iter().map(Time::from_ms).collect(),
        }),
    });
    Ok(())
}
