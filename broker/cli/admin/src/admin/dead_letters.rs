//! `geminga admin dead-letters`.

use super::browse::{PAGE_MAX, Query, Selection};
use super::topics;
use crate::error::coded;
use crate::output::{Column, escape};
use crate::progress::Progress;
use crate::resource::Resource;
use crate::session::Session;
use crate::units::{plural, rate, size, text};
use anyhow::Result;
use geminga_api::{REDRIVE_SUBSCRIPTION, RedriveRequest, RedriveResult, TopicSummary};
use geminga_common::error::{Code, Coded as _};
use geminga_common::names::{NamespaceName, SubscriptionName, TopicName};
use reqwest::Method;
use serde_json::json;

/// The end of the name that clients give to a dead-letter topic.
const SUFFIX: &str = "-DLQ";

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the topics of a namespace whose names end in `-DLQ`.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `TENANT/NAME`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
    },
    /// Show the dead letters that were not yet redriven.
    Inspect {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        query: Query,
    },
    /// Publish dead letters again, each to the topic that it came from.
    ///
    /// Only the subscription that has failed a message receives it again. The exit status is not 0 if a selected message stays.
    Redrive(Redrive),
}

#[derive(clap::Args, Clone, Debug)]
pub struct Source {
    /// The dead-letter topic or, with --subscription, the original topic.
    #[arg(value_parser = TopicName::parse)]
    topic: TopicName,
    /// The subscription that gave up on the messages. Selects the topic `TOPIC-SUBSCRIPTION-DLQ`.
    #[arg(long, short, value_name = "NAME", value_parser = SubscriptionName::parse)]
    subscription: Option<SubscriptionName>,
    /// The subscription on the dead-letter topic that records which messages were redriven.
    #[arg(long, value_name = "NAME", value_parser = SubscriptionName::parse, default_value = REDRIVE_SUBSCRIPTION)]
    progress_subscription: SubscriptionName,
}

#[derive(clap::Args, Clone, Debug)]
pub struct Redrive {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    selection: Selection,
    /// Only the message with this id, as `inspect` shows it.
    #[arg(long)]
    id: Option<String>,
    /// The most messages to redrive. Default: all.
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Publish to this topic instead. Unless the messages came from it, all its subscriptions receive them.
    #[arg(long, value_name = "TOPIC", value_parser = TopicName::parse)]
    to: Option<TopicName>,
    /// The only subscription that receives them. Default: the one that has failed each message.
    #[arg(long, value_name = "NAME", value_parser = SubscriptionName::parse)]
    to_subscription: Option<SubscriptionName>,
    /// Count the messages for each destination, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

const COLUMNS: &[Column<TopicSummary>] = &[
    ("TOPIC", |it| text(&it.name)),
    ("IN", |it| rate(it.activity.map(|it| it.rate_in))),
    ("STORAGE", |it| size(it.activity.map(|it| it.storage_bytes))),
];

impl Verb {
    pub(crate) async fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::List { namespace } => {
                let mut topics = topics::list(&session.client, &namespace, Some(SUFFIX)).await?;
                topics.retain(|topic| topic.name.ends_with(SUFFIX));
                session.out.list(&topics, COLUMNS)
            }
            Self::Inspect { source, query } => query.show(session, source.resource("deadLetters")?).await,
            Self::Redrive(redrive) => redrive.run(session).await,
        }
    }
}

impl Source {
    fn resource(&self, operation: &str) -> Result<Resource> {
        let topic = match &self.subscription {
            None => self.topic.clone(),
            Some(name) => {
                let local = format!("{}-{name}{SUFFIX}", self.topic.local());
                TopicName::new(self.topic.domain(), self.topic.namespace().clone(), &local)
                    .map_err(|error| coded(error.code(), error))?
            }
        };
        Ok(Resource::topic(&topic)
            .at("subscription")
            .with_subscription(&self.progress_subscription)
            .at(operation))
    }
}

impl Redrive {
    async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let Self { selection: Selection { key, filter }, id, dry_run, .. } = self;
        let resource = self.source.resource("redrive")?;
        let to = self.to.map(|topic| topic.to_string());
        let to_subscription = self.to_subscription.map(|name| name.to_string());
        let mut request =
            RedriveRequest { filter, key, id, to, to_subscription, dry_run, ..RedriveRequest::default() };
        let mut total = RedriveResult::default();
        let mut progress = Progress::counting();
        let limit = self.limit.unwrap_or(u64::MAX);
        let mut done = 0;
        loop {
            request.limit = Some((limit - done).min(PAGE_MAX) as u32);
            let step: RedriveResult =
                client.exchange(Method::POST, &resource, &request).await.map_err(|error| {
                    if done == 0 || dry_run {
                        error
                    } else {
                        anyhow::anyhow!("{error} (after {} were redriven)", plural(done, "message"))
                    }
                })?;
            done += step.redriven.values().sum::<u64>();
            total.scanned += step.scanned;
            for (sums, counts) in [(&mut total.redriven, step.redriven), (&mut total.skipped, step.skipped)] {
                counts.into_iter().for_each(|(name, count)| *sums.entry(name).or_default() += count);
            }
            request.from = step.next;
            if request.from.is_none() || done >= limit {
                break;
            }
            progress.update(
                done,
                self.limit,
                format!("{} messages searched, {done} selected", total.scanned),
            );
        }
        drop(progress);
        let RedriveResult { scanned, redriven, skipped, .. } = &total;
        let result =
            json!({ "scanned": scanned, "redriven": redriven, "skipped": skipped, "dryRun": dry_run });
        out.show(&result, || summary(&total, dry_run))?;
        match skipped.values().sum() {
            count @ 1.. if !dry_run => Err(coded(
                Code::PRECONDITION_FAILED,
                format_args!("{} could not be redriven", plural(count, "message")),
            )),
            _ => Ok(()),
        }
    }
}

fn summary(total: &RedriveResult, dry_run: bool) -> String {
    let (redrove, left) = if dry_run { ("Would redrive", "Would leave") } else { ("Redrove", "Left") };
    let redriven = total
        .redriven
        .iter()
        .map(|(topic, count)| format!("{redrove} {} to {topic}.", plural(*count, "message")));
    let skipped =
        total.skipped.iter().map(|(reason, count)| format!("{left} {}: {reason}", plural(*count, "message")));
    let lines: Vec<_> = redriven.chain(skipped).map(|line| escape(&line).into_owned()).collect();
    if lines.is_empty() { "No dead letter matches.".to_owned() } else { lines.join("\n") }
}
